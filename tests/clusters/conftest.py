# SPDX-License-Identifier: Apache-2.0
"""Each file of tests gets hosts of its own."""

import launch_common
import pytest
import remote_shell
from slurm_cluster import Slurm


@pytest.fixture(scope="module")
def nodes(build):
    with launch_common.create_nodes(build) as nodes:
        remote_shell.serve(nodes)
        yield nodes


@pytest.fixture(scope="module")
def slurm(nodes):
    return Slurm(nodes)
