# SPDX-License-Identifier: Apache-2.0
"""Starts the script again in the same process, as a rank of the job that is left.

Under `hocket run`, the launcher thus keeps its processes, and the ranks need no rendezvous.

torch's rendezvous would wait for a rank that is lost during the script's set-up. So the restarted
ranks share a communicator from their import of hocket.torch until that rendezvous.
"""

from __future__ import annotations

import contextlib
import os
import socket
import sys
from datetime import timedelta
from pathlib import Path

from ... import _bootstrap, _errors, _handle, _values, _variables
from ..._comm import Comm
from ..._library import library
from ._refusal import say

FAILURES = (_errors.PeerLost, _errors.Timeout, _errors.Aborted)
_RESTARTED = "_HOCKET_RESTARTED_PID"  # which exec keeps, and a child does not have
_INIT_TIMEOUT = "300s"  # one rank's exit handlers may upload its logs
_set_up_comms: list[Comm] = []
carried: dict[str, str] = {}  # variables for this and all later restarts
_FIRST_FOLDER = os.readlink("/proc/self/cwd")  # getcwd() fails in a deleted one


def is_torchrun() -> bool:
    return "TORCHELASTIC_RUN_ID" in os.environ


def is_hocket_run() -> bool:
    return "HOCKET_LAUNCH" in os.environ and not is_torchrun()


def launcher() -> str:
    """Returns what identifies the process that started this rank and restarts it, or ""."""
    if is_torchrun():  # each agent creates a folder with a random name
        folder = os.environ.get("TORCHELASTIC_ERROR_FILE", "").rpartition("/attempt_")[0]
        return folder and f"{socket.gethostname()}:{folder}"
    return _values.getenv("HOCKET_LAUNCH")


def _own_words(name: str) -> list[str]:
    """They are as at the start, whatever the script has changed."""
    return os.fsdecode(Path("/proc/self", name).read_bytes()).split("\0")[:-1]


def _endpoint(comm: Comm) -> tuple[str, int, int]:
    """Returns this host's address, and two free ports."""
    routes = comm._handle.routes()
    host = routes.address.decode().removeprefix("::ffff:") or "127.0.0.1"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, 0), family=family) as first:
        with socket.create_server((host, 0), family=family) as second:
            return host, first.getsockname()[1], second.getsockname()[1]


def at_exit(comm: Comm) -> None:
    """A collective. The script's exit handlers run first, and end its loaders' workers."""
    comm.barrier()  # opens the connection whose address rank 0 reads
    host, port, own_port = comm.broadcast_object(None if comm.rank else _endpoint(comm))
    hosts = [library().hold.host_of(comm._handle.at, r) for r in range(comm.ranks)]
    variables = dict(word.partition("=")[::2] for word in _own_words("environ"))
    variables.update(carried)
    variables.pop("HOCKET_JOIN", None)
    for names, value in (
        ("RANK HOCKET_RANK", comm.rank),
        ("WORLD_SIZE HOCKET_RANKS", comm.ranks),
        ("LOCAL_RANK", hosts[: comm.rank].count(hosts[comm.rank])),
        ("LOCAL_WORLD_SIZE", hosts.count(hosts[comm.rank])),
        ("MASTER_ADDR HOCKET_ADDR", host),
        ("MASTER_PORT", port),
        ("HOCKET_PORT", own_port),
    ):
        variables.update({name: str(value) for name in names.split() if name in variables})
    if len(set(hosts)) > 1:
        variables.update(MASTER_ADDR=host, MASTER_PORT=str(port))
    variables[_RESTARTED] = str(os.getpid()) if comm.ranks > 1 else ""
    comm.barrier()

    def execute() -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        os.chdir(_FIRST_FOLDER)
        os.execve(sys.executable, _own_words("cmdline"), variables)

    _handle.exit_hooks.append(execute)


def begin_set_up() -> None:
    if os.environ.pop(_RESTARTED, "") == str(os.getpid()):
        # The tools would show this communicator as another job.
        variables = dict.fromkeys(("HOCKET_FLIGHT_RECORDER", "HOCKET_STATS", "HOCKET_TRACE"), "off")
        variables["HOCKET_INIT_TIMEOUT"] = _values.getenv("HOCKET_INIT_TIMEOUT") or _INIT_TIMEOUT
        create = _variables.overriding(variables)(library().free.hk_comm_create_env)
        try:
            _set_up_comms.append(Comm(_bootstrap.meet(lambda at: create(at, None))))
        except _errors.Error as error:  # `import torch` would reduce it to a warning
            raise SystemExit(f"hocket: the restart has failed: {error}") from None


def end_set_up(timeout: timedelta) -> None:
    """A collective in a restarted script. If a rank is lost, the others restart again."""
    if not _set_up_comms:
        return
    comm = _set_up_comms.pop()
    comm._handle.set_timeout(timeout.total_seconds())
    try:
        comm.barrier()
        return comm.destroy()
    except (_errors.PeerLost, _errors.Aborted) as error:
        say(f"stopping in the set-up: {error}")
    for _ in range(comm.ranks):
        with contextlib.suppress(*FAILURES):
            at_exit(comm := comm.shrink()[0])
            break
    raise SystemExit(os.EX_TEMPFAIL)
