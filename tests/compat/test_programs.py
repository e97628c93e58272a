# SPDX-License-Identifier: Apache-2.0
"""C and Python programs of the last release, and jobs that mix releases."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from releases import HERE, ROOT, Release, run


def test_c_examples(old: Release, new: Release) -> None:
    examples = [e for e in (old.source / "examples").glob("*.c") if e.stem != "mpi_bootstrap"]
    assert len(examples) >= 6
    training = ["--epochs", 1, "--data", old.source / "examples/data/digits.csv.gz"]
    for example in sorted(examples):
        arguments = training if example.stem == "train_digits" else []
        new.launch(old.compile(f"{example.stem}-binary", "-O1", example), *arguments)
        new.launch(new.compile(f"{example.stem}-rebuilt", "-O1", example), *arguments)


def test_results_and_statistics(old: Release, new: Release) -> None:
    binary = old.compile("binary", HERE / "operations.c")
    rebuilt = new.compile("rebuilt", HERE / "operations.c")
    for per_host in 1, 2:
        expected = old.launch(binary, per_host=per_host, HOCKET_STATS=1)
        for program in binary, rebuilt:
            assert new.launch(program, per_host=per_host, HOCKET_STATS=1) == expected


def test_launchers(old: Release, new: Release) -> None:
    binary = old.compile("binary", old.source / "examples/all_reduce.c")
    old.launch(binary, LD_LIBRARY_PATH=new.build)
    new.launch(binary, LD_LIBRARY_PATH=old.build)


def versions(release: Release) -> tuple[str, list[str]]:
    header = (release.source / "src/net/net.h").read_text()
    return release.hocket("--version"), re.findall(r"#define HKI_WIRE_VERSION (\d+)", header)


@pytest.mark.parametrize("new_rank", [0, 1])
def test_mixed_job_is_refused(old: Release, new: Release, new_rank: int) -> None:
    binary = old.compile("binary", old.source / "examples/all_reduce.c")
    job = {"HOCKET_JOB": f"mixed{os.getpid()}", "HOCKET_RANKS": "2", "HOCKET_INIT_TIMEOUT": "2"}
    ranks = []
    for rank in range(2):
        build = (new if rank == new_rank else old).build
        env = {**os.environ, **job, "HOCKET_RANK": str(rank), "LD_LIBRARY_PATH": str(build)}
        ranks.append(subprocess.Popen([binary], env=env, stderr=subprocess.PIPE, text=True))
    errors = [process.communicate(timeout=60)[1] for process in ranks]
    codes = [process.returncode for process in ranks]
    if old.version == new.version and versions(old) == versions(new):  # until either is raised
        assert codes == [0, 0], errors
        return
    assert codes == [3, 3] and "version" in errors[new_rank], errors
    assert all(re.search(r"\b5 (\(.*\) )?on the", error) for error in errors), errors


@pytest.mark.parametrize("new_rank", [0, 1])
@pytest.mark.parametrize(
    "security", ["default", "secret", "old lacks libsodium", "new lacks OpenSSL"]
)
def test_mixed_job_is_refused_over_tcp(
    old: Release, new: Release, new_rank: int, security: str
) -> None:
    binary = old.compile("binary", old.source / "examples/all_reduce.c")
    job = "HOCKET_RANKS=2 HOCKET_ADDR=10.77.0.1 HOCKET_PORT=29500 HOCKET_INIT_TIMEOUT=2"
    if security == "secret":
        Path("secret").write_text(os.urandom(32).hex() + "\n")
        Path("secret").chmod(0o600)
        job += " HOCKET_SECRET_FILE=secret"
    script = ""
    for rank in range(2):
        name, release = ("new", new) if rank == new_rank else ("old", old)
        env = f"{job} HOCKET_RANK={rank} LD_LIBRARY_PATH={release.build}"
        lacks = {"old": " HOCKET_LIBSODIUM=off", "new": " HOCKET_LIBCRYPTO=off HOCKET_SECURITY=off"}
        env += lacks[name] if security.startswith(name) else ""
        script += f"(ip netns exec host{rank} env {env} {binary}; echo exit $?) > {name} 2>&1 & "
    testbed = [sys.executable, ROOT / "tests/support/testbed.py", "run", "2"]
    if subprocess.run([*testbed, "sh", "-c", script + "wait"], check=False).returncode == 77:
        pytest.skip("needs root and iproute2")
    errors = {name: Path(name).read_text() for name in ("new", "old")}
    assert all(error.endswith("exit 3\n") for error in errors.values()), errors
    assert "version" in errors["new"], errors
    # The new rank does not fall back to plaintext, in which such a root would learn its version.
    cause = "libsodium" if (security, new_rank) == ("old lacks libsodium", 1) else "version"
    assert cause in errors["old"], errors


def test_python_api(old: Release, new: Release) -> None:
    before, after = (run(sys.executable, HERE / "python_api.py", **r.env) for r in (old, new))
    assert "hocket.Comm.all_reduce(op) at position 2" in before
    removed = set(before.splitlines()) - set(after.splitlines())
    # No program could construct a Work: that took a private Request.
    assert not [line for line in removed if not line.startswith("hocket.Work(")]


def test_python_program(old: Release, new: Release) -> None:
    """Passes reductions as stored numbers, and catches the class that the old release raised."""
    Path("user.py").write_text(
        """
import pickle, numpy, hocket
comm = hocket.init()
ops = range(256, 264)
results = [int(comm.all_reduce(numpy.array([6 + 4 * comm.rank]), op)[0]) for op in ops]
if comm.rank:
    comm.recv(numpy.zeros(1), 0)
    raise KeyError
try:
    comm.send(numpy.zeros(1), 1)
    comm.barrier()
except hocket.PeerLost as error:
    print(results, type(pickle.loads(pickle.dumps(error))) is type(error))
"""
    )
    for release in old, new:
        output = release.launch("sh", "-c", '"$0" user.py || [ $HOCKET_RANK = 1 ]', sys.executable)
        assert output == "[16, 60, 6, 10, 8, 2, 14, 12] True\n"


def test_torch_examples(old: Release, new: Release) -> None:
    pattern = os.environ.get("TORCH_EXAMPLES", "ddp")
    examples = sorted((old.source / "examples").glob(f"torch_{pattern}.py"))
    assert examples
    for example in examples:
        new.launch(sys.executable, example)
