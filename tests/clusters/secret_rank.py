# SPDX-License-Identifier: Apache-2.0
"""One of two ranks that exchange PAYLOAD. First rank 1 lets a process without the secret try.

secret_rank.py torch | numpy: that process has rank 1's variables, and another home folder.
secret_rank.py launcher_id: it has the same home folder and rank 0's port, but no launcher.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from job import wait_until

import hocket

PAYLOAD = "the-weights-of-the-model"
DATA = PAYLOAD.encode() * 400


def exchange(comm: Any) -> None:
    received = bytearray(len(DATA))
    comm.all_to_all(bytearray(DATA), out=received)
    assert received == DATA


def exchange_in_torch() -> None:
    import torch
    import torch.distributed as dist

    sent = torch.frombuffer(bytearray(DATA), dtype=torch.uint8)
    dist.all_to_all_single(received := torch.zeros_like(sent), sent)
    assert torch.equal(received, sent)


def run_rank(api: str) -> None:
    if api == "torch":
        import torch.distributed as dist

        import hocket.torch as _  # noqa: F401  registers the backend

        dist.init_process_group("hocket")
        exchange_in_torch()
        dist.destroy_process_group()
    else:
        with hocket.init() as comm:
            exchange(comm)


def run_stranger(api: str, variables: Mapping[str, str]) -> None:
    command = [sys.executable, __file__, api, "stranger"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode, "the stranger has joined"
    print("stranger:", done.stderr.strip().splitlines()[-1], flush=True)


def own_ports() -> set[str]:
    listed = subprocess.check_output(["ss", "-Hltnp"], text=True)
    return set(re.findall(rf":(\d+) .*pid={os.getpid()},", listed))


def publish_port(file: Path, inherited: set[str]) -> None:
    file.with_suffix(".new").write_text(" ".join(wait_until(lambda: own_ports() - inherited)))
    file.with_suffix(".new").rename(file)


def try_rank_0s_port() -> None:
    """Rank 0 listens at the same port for each communicator, and waits there for the second."""
    inherited = own_ports()  # from MPICH's launcher
    first = hocket.init()
    ports = Path("ports")
    ports.unlink(missing_ok=True)
    first.barrier()
    rank = first.rank
    first.destroy()
    if rank == 0:
        threading.Thread(target=publish_port, args=(ports, inherited)).start()
        return
    wait_until(ports.exists)
    variables = {k: v for k, v in os.environ.items() if not re.match("PMI|OMPI|SLURM", k)}
    for port in ports.read_text().split():
        place = {"ADDR": "host0", "PORT": port, "RANK": "1", "RANKS": "2", "INIT_TIMEOUT": "3"}
        run_stranger("numpy", variables | {f"HOCKET_{k}": v for k, v in place.items()})


def main(api: str, role: str = "rank") -> None:
    if api == "launcher_id":
        try_rank_0s_port()
    elif role == "rank" and os.uname().nodename == "host1":
        with tempfile.TemporaryDirectory() as home:
            run_stranger(api, os.environ | {"HOME": home})
    run_rank(api)
    print("exchanged", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
