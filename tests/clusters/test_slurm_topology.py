# SPDX-License-Identifier: Apache-2.0
"""Slurm's topology gives the sites of five hosts in three racks and two pods."""

import re

import pytest
from isolation import PROGRAMS
from nodes import Nodes
from slurm_cluster import Slurm

TOPOLOGY = """\
SwitchName=rack10 Nodes=host0,host3
SwitchName=rack9 Nodes=host1,host4
SwitchName=rack2 Nodes=host2
SwitchName=east Switches=rack9,rack10
SwitchName=west Switches=rack2
SwitchName=top Switches=east,west
"""


@pytest.fixture(scope="module")
def slurm():
    return Slurm(Nodes(5), TOPOLOGY)


@pytest.mark.parametrize(
    ("hosts", "sites"),
    [
        ("host[0-4]", [("top.east.rack9", 2), ("top.east.rack10", 2), ("top.west.rack2", 1)]),
        ("host[0-2]", [("top.east", 2), ("top.west", 1)]),
    ],
)
def test_auto_takes_the_lowest_level_that_groups_the_hosts(slurm, hosts, sites):
    perf = PROGRAMS / "hocket", "perf", "all_reduce", "-b", "1M", "-e", "1M"
    output = slurm.check("srun", "-w", hosts, *perf, HOCKET_SITE="auto", HOCKET_DEBUG="INFO")
    assert [(n, int(h)) for n, h in re.findall(r"declared site (\S+) has (\d+)", output)] == sites
    assert "site_ring" in output, output
