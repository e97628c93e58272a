# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = []
# [tool.client]
# but = ["test_ddp_logging_data_cpu"]
# [tool.client.run]
# "its tests of torch.distributed, 3 ranks" = "WORLD_SIZE=3 pytest $FILE"
# "the same, 4 ranks" = "WORLD_SIZE=4 pytest $FILE"
# [tool.client.quick]
# ///
"""test_ddp_logging_data_cpu reads fields of gloo's C++ class. suite.py has more of these tests."""

import os

from suite import suite

TestDistributed = suite.cases("gloo", int(os.environ["WORLD_SIZE"]))
