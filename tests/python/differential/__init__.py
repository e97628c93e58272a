# SPDX-License-Identifier: Apache-2.0
"""Differential tests: random torch.distributed programs must give equal results on Gloo and hocket.

program.py defines a program and generator.py draws one. cluster.py keeps the rank processes, in
which interpreter.py runs the operations; checkpoints.py orders them without the backend.
groups.py creates subgroups and listening threads. gloo_limits.py lists where Gloo is no reference.
campaign.py compares, tally.py counts, shrinker.py minimizes a failure, and main.py is the command.

progress/ compares who waits for whom.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "support"))  # for configurations.py
