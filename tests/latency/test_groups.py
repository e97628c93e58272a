# SPDX-License-Identifier: Apache-2.0
"""PyTorch's groups start and end on links with a high latency."""

import os
import re
import sys

import job
import pytest
import testbed
from isolation import isolated, need

INHERITED = {name: os.environ[name] for name in ("HOCKET_LIBRARY", "PYTHONPATH")}
PROGRAM = """
import os, sys, torch, torch.distributed as dist, hocket.torch
name, ending = sys.argv[1:]
rank = int(os.environ["RANK"])
dist.init_process_group(name)
groups = [dist.new_group() for _ in range(6)]
for group in groups:
    x = torch.sparse_coo_tensor([list(range(rank))], [1.0] * rank, (3,), check_invariants=True)
    dist.all_reduce(x, group=group)
    assert x.to_dense().tolist() == [2, 1, 0]
dist.barrier()
if rank == 0:
    dist.broadcast(torch.ones(1), 0, groups[3], async_op=True)  # which the others lack
if ending != "kept":
    del group, groups
if ending == "subgroups":
    for group in list(dist.distributed_c10d._world.pg_map)[1:]:
        dist.destroy_process_group(group)
    os._exit(0)
dist.destroy_process_group()
"""


@pytest.mark.parametrize(
    ("name", "ending"),
    [("gloo", "kept"), ("gloo", "dropped"), ("hocket", "dropped"), ("hocket", "subgroups")],
)
@isolated
def test_groups_that_end_together_report_a_missing_last_call(name, ending):
    need("unshare --net --mount ip tuntap add mode tap", "emulated hosts")
    testbed.create(3, links=[testbed.Link(delay_ms=10)] * 3)
    address, port = job.bootstrap_on(0).values()
    variables = {"MASTER_ADDR": address, "MASTER_PORT": port, "WORLD_SIZE": 3}
    with job.Job({**variables, **INHERITED, "HOCKET_REPLACE": "gloo"}) as ranks:
        command = [sys.executable, "-c", PROGRAM, name, ending]
        for rank in range(3):
            ranks.start(command, {"RANK": rank}, job.emulated(rank))
        assert ranks.wait() == [0] * 3
        assert re.search(r"broadcast #\d+", ranks.log())
