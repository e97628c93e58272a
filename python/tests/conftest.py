# SPDX-License-Identifier: Apache-2.0
"""Makes ``ranks`` importable and torch, where there is one, imported before ranks are forked."""

import os
import sys
from pathlib import Path

os.environ.setdefault("OMP_NUM_THREADS", "1")
collect_ignore_glob = ["test_torch_gpu*.py"]  # `make gpu-check` names them
sys.path.insert(0, str(Path(__file__).parent))
try:
    import torch._dynamo  # noqa: F401  which every optimizer imports, for a second or more
    import torch.distributed.fsdp  # noqa: F401  and which DDP does
except ImportError:
    pass
else:
    # Here no test's time limit covers the build, and a failure cannot hide behind the fallback.
    from hocket.torch import _build, _selection

    if _selection.requested() != "python":
        _build.load_cached() or _build.build(for_environment=True)
