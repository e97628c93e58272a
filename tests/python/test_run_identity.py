# SPDX-License-Identifier: Apache-2.0
"""Which commands of `hocket run --nodes` form one job."""

import shlex
import subprocess
import sys

import job
import pytest

from hocket import _identity
from hocket._library import find

BIN = find().parent / "bin"
SHOW = "#!/bin/sh\nprintenv HOCKET_COMMAND\n"
PROGRAMS = ["a/train", "b/train", "a/other", "a/train1", "a/train2", "a/python", "b/python3.12"]
PROGRAMS += ["a/train.py", "b/train.py", "a/other.py", "a/wrap", "my jobs/train", "a/data"]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    root = tmp_path_factory.mktemp("programs")
    for name in *PROGRAMS, "c/train.py":
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(SHOW + "# edited" * name.startswith("c/"))
        (root / name).chmod(0o755)
    (root / "crlf").mkdir()
    (root / "crlf/train.py").write_bytes(SHOW.replace("\n", "\r\n").encode())
    (root / "b/a").mkdir()
    (root / "b/a/data").touch()
    return root


def launcher(node, port=1):
    options = f"run -n 1 --nodes 2 --node {node} --master 127.0.0.1:{port} --"
    return [BIN / "hocket", *options.split()]


@pytest.fixture
def conflict(folder, monkeypatch):
    """Returns the conflict between two commands. "DIR: COMMAND" runs in that folder."""

    def identity(node, line):
        directory, _, command = line.rpartition(": ")
        words = [*launcher(node), *shlex.split(command)]
        value = subprocess.check_output(words, cwd=folder / directory, text=True)
        monkeypatch.setenv("HOCKET_COMMAND", value)
        return _identity.read(node, 2)

    monkeypatch.setenv("HOCKET_RANKS", "2")
    return lambda *lines: _identity.conflict(*map(identity, range(2), lines))


@pytest.mark.parametrize(
    "commands",
    [
        ("a/train", "a/other"),
        ("a/train1", "a/train2"),
        ("a/python a/train.py", "a/python a/other.py"),
        ("a/python a/train.py", "a/python c/train.py"),
        ("a: ./train.py", "c: ./train.py"),
        ("a/python -m train", "a/python -m other"),
        ("a/python -u -m run1", "a/python -u -m run2"),
        ("a/wrap a/train1", "a/wrap a/train2"),
        ("a/wrap -c 0 a/train", "a/wrap -c 0 a/other"),
        ("a/wrap -c 'cd /a && b/train 5'", "a/wrap -c 'cd /a && a/other 5'"),
        ("a/train 1", "a/train 100"),
        ("a/train --lr 0.1", "a/train --lr 0.2"),
        ("a/train --lr=1e-1", "a/train --lr=1e-2"),
        ("a/train --config c/small.yaml", "a/train --config c/large.yaml"),
        ("a/train --token hunter", "a/train --token hunter --resume"),
    ],
    ids=" | ".join,
)
def test_different_commands_are_different_jobs(conflict, commands):
    text = conflict(*commands)
    assert text.count("command=") == 2 and text.endswith("share a HOCKET_JOB to be one job")
    assert "hunter" not in text


@pytest.mark.parametrize(
    "commands",
    [
        ("a/train --lr 0.1", "b/train --lr 0.1"),
        ("a/train", "'my jobs/train'"),
        ("a/python a/train.py", "b/python3.12 b/train.py"),
        ("a/python a/train.py", "b: ./train.py"),
        ("a/python -u a/train.py", "a/python crlf/train.py"),
        ("a/train --node 0 --seed 1 log0.txt", "a/train --node 1 --seed 1 log1.txt"),
        ("a/train --host=node01", "a/train --host=node02"),
        ("a/train /mnt/a --out=/tmp/tmp.Xy", "a/train b/ --out=/scratch/out"),
        ("a/wrap -c 'cd /a && a/train 0'", "a/wrap -c 'cd /b && b/train 1'"),
    ],
    ids=" | ".join,
)
def test_nodes_may_differ_in_paths_and_numbers(conflict, commands):
    assert not conflict(*commands)


def test_equal_commands_match_whatever_the_modes_of_their_files(conflict, folder):
    assert not conflict(f"{folder}/a/train a/data", f"b: {folder}/a/train a/data")


RANKS = {
    "c": [BIN / "all_reduce"],
    "numpy": [sys.executable, "-c", "import hocket; hocket.init().barrier()"],
}
for backend in "hocket", "gloo":
    setup = f"import hocket.torch, torch.distributed as d; d.init_process_group('{backend}')"
    RANKS[backend] = [sys.executable, "-c", f"{setup}; d.barrier()"]


@pytest.mark.parametrize(
    "kind", ["c", "numpy", *(pytest.param(b, marks=pytest.mark.slow) for b in ("hocket", "gloo"))]
)
def test_a_job_refuses_another_command_and_waits_for_its_own(kind, request):
    if is_torch := kind in ("hocket", "gloo"):
        request.getfixturevalue("with_torch")
    with job.Job({"HOCKET_REPLACE": "gloo"}, grace_s=5) as nodes:
        port = nodes.reserve_port() - is_torch  # its store has the next port
        first = nodes.start([*launcher(0, port), "env", "RUN=a", *RANKS[kind]])
        other = nodes.start([*launcher(1, port), "env", "RUN=b", *RANKS[kind]])
        job.wait_until(lambda: "another job (command=env #" in other.output)
        second = nodes.start([*launcher(1, port), "env", "RUN=a", *RANKS[kind]])
        assert first.wait() == second.wait() == 0 and other.code != 0
