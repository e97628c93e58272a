# SPDX-License-Identifier: Apache-2.0
"""ProcessGroupHocket by itself, with threads as ranks, and the example."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import job
import pytest
import torch
import torch.distributed as dist
from lighthouse import start_lighthouse
from torchft.checkpointing.pg_transport import PGTransport
from torchft.process_group_test import _COLLECTIVE_TO_FUNC

import hocket.torch
from hocket._handle import _handles
from hocket.torchft import ProcessGroupHocket

LONG = timedelta(seconds=600)
SHORT = timedelta(seconds=0.1)
EXAMPLE = Path(__file__).parents[2] / "examples" / "torchft_hsdp.py"
backends = pytest.mark.parametrize("backend", ["native", "python"])


class Pair:
    """Two ranks, and the store of their quorums."""

    def __init__(self) -> None:
        self.store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
        self.groups = [ProcessGroupHocket(LONG) for _ in range(2)]

    def address(self, quorum: int) -> str:
        return f"127.0.0.1:{self.store.port}/{quorum}"

    def each(self, body: Callable[[Any, int], object]) -> None:
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(body, self.groups, range(2)))

    def configure(self, quorum: int) -> None:
        self.each(lambda group, rank: group.configure(self.address(quorum), "0", rank, 2))
        assert len(_handles) == 2 and not any(group.errored() for group in self.groups)


def run(body: Callable[[Pair], None], backend: str) -> str:
    def main() -> None:
        pair = Pair()
        body(pair)
        pair.each(lambda group, _: group.shutdown())
        assert not _handles

    with job.Job({"HOCKET_TORCH_BACKEND": backend}) as ranks:
        process = ranks.fork(main)
        assert process.wait() == 0, process.output
        return process.output


@backends
def test_torchfts_own_checks_of_each_operation(backend: str) -> None:
    def body(pair: Pair) -> None:
        for quorum, check in enumerate(_COLLECTIVE_TO_FUNC.values()):
            pair.configure(quorum)
            pair.each(lambda group, rank, check=check: check(group, rank, torch.tensor([rank + 1])))

    assert "hocket WARN" not in run(body, backend)  # although each new quorum aborts the group


@backends
def test_abort_ends_the_operations_of_all_ranks(backend: str) -> None:
    def body(pair: Pair) -> None:
        pair.configure(0)
        first, second = pair.groups
        pending = second.allreduce([torch.ones(1)], dist.ReduceOp.SUM)
        first.abort()
        with pytest.raises(hocket.Aborted):
            pending.wait()
        assert isinstance(first.errored(), hocket.Aborted) and len(_handles) == 1
        with pytest.raises(hocket.Aborted, match="rank 0: the group is aborted: call configure"):
            first.barrier()
        pair.configure(1)
        pair.each(lambda group, _: group.barrier().wait())

    run(body, backend)


@backends
def test_a_late_checkpoint_overwrites_nothing(backend: str) -> None:
    def body(pair: Pair) -> None:
        pair.configure(0)
        first, second = pair.groups
        with pytest.raises(hocket.Aborted, match="timed out"):
            first.recv([weights := torch.zeros(1)], 1, 0).wait(SHORT)
        assert "timed out" in str(first.errored()) and len(_handles) == 1
        with pytest.raises(hocket.Aborted):
            second.send([torch.ones(1 << 20)], 0, 0).wait()
        assert weights.item() == 0

        pair.configure(1)
        state, cpu = {"weights": torch.arange(3.0), "name": "x"}, torch.device("cpu")

        def transfer(group: Any, rank: int) -> None:
            transport = PGTransport(group, LONG, cpu)
            if rank == 0:
                return transport.send_checkpoint([1], 5, state, LONG)
            assert transport.recv_checkpoint(0, "", 5, LONG)["weights"].tolist() == [0, 1, 2]

        pair.each(transfer)

    run(body, backend)


@backends
def test_timeouts(backend: str) -> None:
    def body(pair: Pair) -> None:
        pair.configure(0)
        first = pair.groups[0]
        first.set_timeout(SHORT)
        with pytest.raises(hocket.Timeout):
            first.barrier().wait()
        with pytest.raises(hocket.BootFailed):
            first._create_pg(dist.HashStore(), 0, 2)
        assert "the latest configure failed" in str(first.errored())
        first.set_timeout(LONG)
        pair.configure(1)

    run(body, backend)


def test_bad_arguments() -> None:
    def body(pair: Pair) -> None:
        with pytest.raises(hocket.Invalid, match="call configure first"):
            pair.groups[0].size()
        with pytest.raises(hocket.Invalid, match="timeout is 5: pass a positive timedelta"):
            ProcessGroupHocket(5)
        with pytest.raises(hocket.Invalid, match="options is 'tcp': pass a hocket.torch.Options"):
            ProcessGroupHocket(options="tcp")
        with pytest.raises(hocket.Invalid, match="pigeon"):
            ProcessGroupHocket(options=hocket.torch.Options(transport="pigeon"))

    run(body, "native")


@pytest.mark.full
def test_the_example() -> None:
    with job.Job() as replicas:
        variables = {"TORCHFT_LIGHTHOUSE": start_lighthouse(replicas, min_replicas=2)}
        torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone"]
        command = [*torchrun, "--nproc-per-node", 2, EXAMPLE, "--steps", 100, "--replica"]
        results = set()
        for process in [replicas.start([*command, n], variables) for n in range(2)]:
            assert process.wait(600) == 0, process.output
            assert "step 100  replicas 2" in process.output
            results.add(float(re.findall(r"accuracy (\S+)", process.output)[0]))
    assert len(results) == 1 and results.pop() > 0.8
