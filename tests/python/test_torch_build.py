# SPDX-License-Identifier: Apache-2.0
"""Building and caching the native backend, and the ranks' choice between it and the fallback.

A real build is too slow here, so CXX is a stand-in: a script that counts its runs, does what the
test asks, and copies the extension that conftest.py has built. scripts/wheel uses a real compiler.

A child of pytest would inherit the loaded extension. So ranks are forked from a server process that
has imported only torch and hocket.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import io
import multiprocessing
import os
import pickle
import re
import runpy
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from pathlib import Path
from types import SimpleNamespace

import contract
import pytest
import ranks as launcher
import torch
import torch.distributed as dist

import hocket
import hocket.torch
from hocket.torch.backend._group import backend_of
from hocket.torch.extension import _build, _build_lock, _build_worker, _selection
from hocket.torch.optimization import _switch

BACKEND, CACHE = "HOCKET_TORCH_BACKEND", "HOCKET_TORCH_CACHE"
COMPILING = "hocket: compiling the PyTorch backend"
FALLBACK = "hocket: all ranks use the slower Python backend"
NO_COMPILER = {"CXX": "", "PATH": "/dev/null"}
UNWRITABLE = "/proc/no-such-folder"  # even for root
DEFAULT_CACHES = {CACHE: "", "XDG_CACHE_HOME": ""}


def serve():
    """Runs the jobs that arrive on standard input."""
    answers = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)
    while sys.stdin.buffer.peek():
        arguments, lost = pickle.load(sys.stdin.buffer)
        try:
            answer = launcher.run(*arguments, lost=lost)
        except AssertionError as error:
            answer = error
        answers.write(pickle.dumps(answer))


@pytest.fixture(scope="module")
def server():
    contract.require_native()
    folder = str(Path(__file__).parent)
    code = f"import sys; sys.path.insert(0, {folder!r}); import {__name__}; {__name__}.serve()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code], **pipes) as process:
        yield process


def as_rank(rank, ranks, place, folder, environments, body):
    os.environ.update(environments[rank], RANK_PID=str(os.getpid()))
    os.dup2(os.open(Path(place).with_name("stderr"), os.O_WRONLY | os.O_APPEND), 2)
    # The real Python environment has the extension already.
    prefix = os.environ.get("PREFIX", str(folder / "prefix"))
    paths = {**sysconfig.get_paths(), "data": prefix, "platlib": f"{prefix}/site"}
    _build._available_bytes = lambda: 10**6 * int(os.readlink(folder / "free_mb"))
    sysconfig.get_path = paths.__getitem__
    assert _build._loaded is None
    try:
        return body(rank, ranks, place)
    except hocket.Error as error:
        return f"{type(error).__name__}: {error}"


class Machine:
    """A stand-in compiler, a home and caches that the jobs of one test share."""

    def __init__(self, server, folder):
        self.server, self.folder, self.cache = server, folder, folder / "cache"
        self.jobs, self.lines = 0, []
        (folder / "runs").touch()
        self.set_free_mb(4000)
        self.compiler_does("")

    def set_free_mb(self, free_mb):
        """It is a link, which `ln` and `mv` can replace atomically."""
        (self.folder / "free_mb").unlink(missing_ok=True)
        (self.folder / "free_mb").symlink_to(str(free_mb))

    def compiler_does(self, commands):
        """``commands`` run before the copy, in the test's folder. The output file is "$2"."""
        script = self.folder / "c++"
        script.write_text(
            f'#!/bin/sh\ncd {shlex.quote(str(self.folder))}\necho "$PPID" >> runs\n'
            f'while [ "$1" != -o ]; do shift; done\n{commands}\n'
            f'cp {shlex.quote(_build.load_cached().__file__)} "$2"\n'
        )
        script.chmod(0o755)

    @property
    def compiles(self):
        return len((self.folder / "runs").read_text().split())

    def run(self, body, *environments, lost=()):
        """Runs one rank per environment. Returns each result, or the text of a hocket.Error."""
        self.jobs += 1
        job = self.folder / f"job{self.jobs}"
        job.mkdir()
        (job / "stderr").touch()
        common = {
            BACKEND: "",
            CACHE: str(self.cache),
            "CXX": shlex.quote(str(self.folder / "c++")),
            "HOME": str(self.folder / "home"),
            "TMPDIR": str(self.folder / "tmp"),
        }
        complete = [{**common, **own} for own in environments]
        arguments = len(complete), job, as_rank, self.folder, complete, body
        self.server.stdin.write(pickle.dumps((arguments, lost)))
        self.server.stdin.flush()
        answer = pickle.load(self.server.stdout)
        text = (job / "stderr").read_text()
        self.lines = [line for line in text.splitlines() if "hocket" in line]
        assert isinstance(answer, list), f"{answer}\n{text}"
        return answer

    def assert_printed(self, *beginnings):
        assert len(self.lines) == len(beginnings), self.lines
        assert all(map(str.startswith, self.lines, beginnings)), self.lines


@pytest.fixture
def machine(server, tmp_path):
    return Machine(server, tmp_path)


def used(group):
    """Checks a collective, and returns which backend ran it."""
    tensor = torch.ones(3)
    dist.all_reduce(tensor, group=group)
    assert tensor.tolist() == [group.size()] * 3
    return "native" if backend_of(group).is_native else "python"


def job(rank, ranks, place):
    launcher.start(rank, ranks, place)
    backend = used(dist.group.WORLD)
    launcher.stop()
    return backend


def two_jobs(rank, ranks, place):
    return job(rank, ranks, place), job(rank, ranks, place + "2")


def said(name):
    """Returns shell commands that wait until a rank of the latest job has said ``name``."""
    return f"for i in $(seq 800); do [ -e job*/meet{name}.said ] && break; sleep 0.05; done"


# ---- The cache


def test_many_ranks_compile_once(machine):
    machine.compiler_does("sleep 0.3")  # so that others reach the lock meanwhile
    assert machine.run(job, *[{}] * 6) == ["native"] * 6
    machine.assert_printed(f"{COMPILING} into {machine.cache}")
    assert machine.run(job, NO_COMPILER, NO_COMPILER) == ["native"] * 2
    machine.assert_printed()
    assert machine.compiles == 1


def separate_job(rank, ranks, place):
    os.environ.update(RANK="0", WORLD_SIZE="1")
    return job(0, 1, f"{place}{rank}")


def test_separate_jobs_compile_once(machine):
    machine.compiler_does("sleep 0.3")
    assert machine.run(separate_job, {}, {}, {}) == ["native"] * 3
    assert machine.compiles == 1


def job_without_locks(rank, ranks, place):
    def refuse(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    fcntl.flock = fcntl.lockf = refuse
    return job(rank, ranks, place)


def test_ranks_compile_once_without_file_locks(machine):
    machine.compiler_does("sleep 0.3")
    assert machine.run(job_without_locks, *[{}] * 3) == ["native"] * 3
    assert machine.compiles == 1


def job_that_says_when_it_waits(rank, ranks, place):
    report = _build_lock.report
    _build_lock.report = lambda text: (report(text), launcher.say(place + "waits"))
    return job(rank, ranks, place)


def test_a_build_outlives_its_job_and_the_next_job_names_it(machine):
    machine.compiler_does(f"echo $PPID > worker; kill -KILL $RANK_PID; {said('waits')}")
    assert machine.run(job, {}, lost=(0,)) == [None]
    assert machine.run(job_that_says_when_it_waits, {}, {}, {}) == ["native"] * 3
    worker = int((machine.folder / "worker").read_text())
    machine.assert_printed(f"hocket: waiting for pid {worker} on {os.uname().nodename}, ")
    assert machine.compiles == 1


def impatient_job(rank, ranks, place):
    _build_lock.HEARTBEAT_TIMEOUT_SECONDS = 0.0
    return job(rank, ranks, place)


@pytest.mark.parametrize("fate", ["KILL", "STOP"])
def test_a_build_without_a_heartbeat_is_redone_while_its_compiler_still_runs(machine, fate):
    machine.compiler_does(
        f'echo half > "$2"; echo $PPID > worker; kill -STOP $RANK_PID; kill -{fate} $PPID\n'
        f"kill -KILL $RANK_PID; {said('done')}; exit 1"
    )
    assert machine.run(job, {}, lost=(0,)) == [None]
    assert list(machine.cache.glob("*.build-*")) and not list(machine.cache.glob("*.so"))
    (machine.folder / "c++").unlink()  # the shell is still reading it
    machine.compiler_does("")
    try:
        assert machine.run(impatient_job, {}) == ["native"]
    finally:
        launcher.say(str(machine.folder / "job1" / "meetdone"))
        if fate == "STOP":
            os.kill(int((machine.folder / "worker").read_text()), signal.SIGCONT)
    launcher.wait_for(lambda: not list(machine.cache.glob("*.build-*")))
    assert machine.compiles == 2 and not list(machine.cache.glob("*.log"))


def test_a_lock_is_taken_over_once_and_only_without_a_heartbeat(tmp_path, monkeypatch):
    now = 0.0
    monkeypatch.setattr(_build_lock, "time", SimpleNamespace(monotonic=lambda: now))
    first, second, third = (_build_lock.BuildLock(tmp_path, "build-", job) for job in "abc")
    folder = first.try_acquire()
    for count in range(3):
        (folder / "heartbeat").write_text(f"pid 1 on another host\n{count}\n")
        now += 2 * _build_lock.HEARTBEAT_TIMEOUT_SECONDS
        assert second.try_acquire() is None and third.try_acquire() is None
    now += _build_lock.HEARTBEAT_TIMEOUT_SECONDS
    assert [second.try_acquire()] == list(tmp_path.iterdir()) != [folder]
    assert third.try_acquire() is None


def test_no_waiter_sees_a_lock_that_is_half_removed(tmp_path, monkeypatch, capsys):
    owner, waiter = (_build_lock.BuildLock(tmp_path, "build-", "same") for _ in range(2))
    monkeypatch.setattr(shutil, "rmtree", lambda folder, **_: (folder / "job-same").unlink())
    _build_worker.main(owner.try_acquire(), tmp_path / "target", tmp_path / "log", ["false"])
    assert waiter.try_acquire() and "waiting for" not in capsys.readouterr().err


def test_headers_are_found_beside_the_libraries(tmp_path, monkeypatch):
    """As in conda's torch, the package has neither."""
    real = _build._torch_headers()
    monkeypatch.setattr(torch, "__file__", str(tmp_path / "__init__.py"))
    assert _build._torch_headers().samefile(real)
    monkeypatch.setattr(_build, "_library_folders", lambda: [tmp_path / "lib"])
    with pytest.raises(_build.BuildError, match="headers are not in"):
        _build.check_prerequisites()


def interrupted_job(rank, ranks, place):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        launcher.start(rank, ranks, place)
    assert not dist.is_initialized() and not list(Path(os.environ[CACHE]).glob("*.build-*"))
    return job(rank, ranks, place + "2")


def test_ctrl_c_ends_a_build_and_the_next_one_works(machine):
    machine.compiler_does("[ -e once ] || { touch once; kill -INT $RANK_PID; exec sleep 60; }")
    assert machine.run(interrupted_job, {}) == ["native"]
    machine.assert_printed(COMPILING, COMPILING)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("damage", ["empty", "truncated", "overwritten"])
def test_a_damaged_extension_is_rebuilt(machine, damage):
    machine.run(job, {})
    (file,) = machine.cache.glob("*.so")
    good = file.read_bytes()
    damaged = {
        "empty": b"",
        "truncated": good[: len(good) // 2],
        "overwritten": good[:4096] + bytes(len(good) - 8192) + good[-4096:],
    }
    file.write_bytes(damaged[damage])
    assert machine.run(job, NO_COMPILER) == ["python"]
    assert f"{file} cannot be used: it is truncated" in machine.lines[0]
    assert machine.run(job, {}, {}) == ["native"] * 2
    assert machine.compiles == 2 and file.read_bytes() == good


@pytest.mark.parametrize("option", ["--strip-all", "--strip-unneeded", "--remove-section=.comment"])
def test_the_digest_survives_strip_but_no_damage(server, tmp_path, option):
    subprocess.run(["strip", option, "-o", tmp_path / "s", _build.loaded().__file__], check=True)
    good = (tmp_path / "s").read_bytes()
    assert _build_worker.is_intact(good)
    for at in range(0, len(good) * 3 // 4, len(good) // 16):
        assert not _build_worker.is_intact(good[:at])
    for at in (0, 18, 39, 4096, len(good) // 4):
        assert not _build_worker.is_intact(good[:at] + bytes([good[at] ^ 128]) + good[at + 1 :])


@pytest.mark.slow(after=2)
@pytest.mark.parametrize(
    "folder, old, new, reason",
    [
        ("cache", "-glibc2", "-glibc1", None),
        ("cache", "torch-2", "torch-1", "it is for torch 1."),
        ("cache", "cpython-3", "cpython-2", "it is for cpython-2"),
        ("prefix/site/hocket.extension", "", "", f"{CACHE} names another folder"),
        ("cache", r"\w+(?=-glibc)", "0" * 16, "it is for another"),
    ],
)
def test_an_extension_of_another_build_is_used_or_named(machine, folder, old, new, reason):
    binary = Path(_build.loaded().__file__)
    (machine.folder / folder).mkdir(parents=True)
    file = shutil.copy(binary, machine.folder / folder / re.sub(old, new, binary.name))
    assert machine.run(job, NO_COMPILER) == ["python" if reason else "native"]
    assert not reason or f"{file} cannot be used: {reason}" in machine.lines[0]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "environment, cache",
    [
        ({}, "home/.cache/hocket/torch"),
        ({"HOME": UNWRITABLE}, f"tmp/hocket-torch-{os.getuid()}"),
        ({"XDG_CACHE_HOME": UNWRITABLE}, f"tmp/hocket-torch-{os.getuid()}"),
    ],
)
def test_the_first_writable_cache_is_used(machine, environment, cache):
    for _ in range(2):
        assert machine.run(job, *[{**DEFAULT_CACHES, **environment}] * 2) == ["native"] * 2
    assert [file.parent for file in machine.folder.rglob("*.so")] == [machine.folder / cache]
    assert machine.compiles == 1


@pytest.mark.parametrize(
    "environment",
    [{CACHE: UNWRITABLE}, {**DEFAULT_CACHES, "HOME": UNWRITABLE, "TMPDIR": UNWRITABLE}],
)
def test_without_a_writable_cache_the_fallback_runs(machine, environment):
    assert machine.run(job, environment, environment) == ["python"] * 2
    machine.assert_printed(FALLBACK)
    assert UNWRITABLE in machine.lines[0] and f"set {CACHE}" in machine.lines[0]
    assert machine.compiles == 0


@pytest.mark.parametrize("flaw", ["writable by all", "a link", "of another user"])
def test_an_untrusted_temporary_cache_is_neither_read_nor_written(machine, flaw):
    if flaw == "of another user" and os.geteuid():
        pytest.skip("only root can give a folder away")
    homeless = {**DEFAULT_CACHES, "HOME": UNWRITABLE}
    assert machine.run(job, homeless) == ["native"]
    (cache,) = (machine.folder / "tmp").iterdir()
    if flaw == "writable by all":
        cache.chmod(0o777)
    elif flaw == "a link":
        cache.symlink_to(cache.rename(machine.folder / "elsewhere"))
    else:
        os.chown(cache, 12345, -1)
    assert machine.run(job, homeless) == ["python"]
    machine.assert_printed(FALLBACK)
    assert str(cache) in machine.lines[0] and machine.compiles == 1


def test_the_key_depends_on_sources_and_versions(tmp_path, monkeypatch):
    key = _build._key.__wrapped__
    original = key()
    sources = shutil.copytree(_build._SOURCES, tmp_path / "native")
    header = shutil.copytree(_build._include_folder(), tmp_path / "include") / "hocket/hocket.h"
    monkeypatch.setattr(_build, "_SOURCES", sources)
    monkeypatch.setattr(_build, "_include_folder", lambda: tmp_path / "include")
    monkeypatch.setenv("CXX", "another-compiler")
    (sources / "module.cpp.orig").write_text("a backup")
    assert key() == original

    keys = [original]
    for file in (sources / "module.cpp", sources / "backend.hpp", header):
        file.write_text(file.read_text() + "\n")
        keys.append(key())
    abi = torch.compiled_with_cxx11_abi()
    for change in (
        (torch, "__version__", "2.99.0"),
        (torch.version, "git_version", "another commit"),
        (torch.version, "debug", not torch.version.debug),
        (torch, "compiled_with_cxx11_abi", lambda: not abi),
        (_build, "_PYTHON_ABI", "cpython-399-x86_64-linux-gnu"),
        (os, "confstr", lambda name: "glibc 2.99"),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(*change)
            keys.append(key())
    assert len(set(keys)) == len(keys)


# ---- Waiting for a build

SHORT_S = 2.0


def job_with_a_short_timeout(rank, ranks, place):
    """Shortens the timeout after the bootstrap, which a loaded machine could not finish in time."""
    select = _selection.select

    def select_in_time(handle, *arguments):
        launcher.say(f"{place}{rank}")
        for other in range(ranks):
            launcher.wait_until(f"{place}{other}")
        handle.set_timeout(SHORT_S)
        selected = select(handle, *arguments)
        handle.set_timeout(launcher.LIMIT_S)
        return selected

    _build.load_cached()
    _selection.select = select_in_time
    return job(rank, ranks, place)


def test_a_build_counts_toward_no_timeout(machine):
    machine.run(job, {})
    machine.compiler_does(f"sleep {1.5 * SHORT_S}")
    warm = {"HOCKET_STALL": f"{SHORT_S}s"}
    cold = {**warm, CACHE: str(machine.folder / "cold")}
    assert machine.run(job_with_a_short_timeout, warm, cold, warm) == ["native"] * 3
    machine.assert_printed(COMPILING)


@pytest.mark.parametrize("transport", ["shm", "tcp"])
def test_a_rank_that_dies_during_its_build_is_reported(machine, transport):
    machine.run(job, {})
    machine.compiler_does("kill -KILL $RANK_PID; exit")
    warm = {"HOCKET_TRANSPORT": transport}
    cold = {**warm, CACHE: str(machine.folder / "cold")}
    first, _, last = machine.run(job, warm, cold, warm, lost=(1,))
    for error in (first, last):
        assert error.startswith("PeerLost") and "rank 1" in error


# ---- The fallback


@pytest.mark.parametrize(
    "environment, cause",
    [
        (NO_COMPILER, "there is no C++ compiler"),
        ({"CXX": "no-such-compiler -O1"}, "CXX=no-such-compiler is not a program"),
        ({"CXX": "g++ '-O1"}, "CXX=g++ '-O1"),
    ],
)
def test_without_a_compiler_the_fallback_warns_once(machine, environment, cause):
    assert machine.run(two_jobs, *[environment] * 3) == [("python", "python")] * 3
    machine.assert_printed(FALLBACK)
    assert cause in machine.lines[0]


def job_on_an_old_torch(rank, ranks, place):
    torch.__version__ = type(torch.__version__)("2.8.0+cpu")
    return job(rank, ranks, place)


def test_with_an_old_torch_the_fallback_warns_once(machine):
    assert machine.run(job_on_an_old_torch, {}, {}) == ["python"] * 2
    machine.assert_printed(FALLBACK)
    assert "torch 2.8.0+cpu is too old" in machine.lines[0] and machine.compiles == 0


def job_with_a_straggler(rank, ranks, place):
    """The last rank turns to the build only when it has failed."""
    build = _build.build

    def late_build(**arguments):
        end = time.monotonic() + launcher.LIMIT_S / 4
        while not list(Path(os.environ[CACHE]).glob("*.log")) and time.monotonic() < end:
            time.sleep(0.01)
        return build(**arguments)

    if rank == ranks - 1:
        _build.build = late_build
    return two_jobs(rank, ranks, place)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "commands, logged",
    [
        ("echo out of memory >&2; exit 1", "out of memory"),
        ('echo no library > "$2"; exit', "not a complete library"),
        ("exit", "No such file"),
        ("kill -KILL $PPID; exit", "exit code -9"),
    ],
)
def test_a_failing_build_is_tried_once_per_job(machine, commands, logged):
    machine.compiler_does(commands)
    assert machine.run(job_with_a_straggler, *[{}] * 4) == [("python", "python")] * 4
    machine.assert_printed(COMPILING, FALLBACK)
    (log,) = machine.cache.glob("*.log")
    assert str(log) in machine.lines[1] and logged in log.read_text()
    assert machine.compiles == 1
    machine.compiler_does("")
    assert machine.run(job, {}, {}) == ["native"] * 2


def step_without_a_group(*_):
    multiprocessing.parent_process = lambda: None  # a worker would not build
    _switch._before_step()


@pytest.mark.parametrize("body, ranks", [(job, 3), (step_without_a_group, 1)])
def test_without_free_memory_only_the_command_builds(machine, body, ranks):
    machine.set_free_mb(1400)
    optimizes = {"HOCKET_OPTIMIZE": "0" if body is job else "allocator", "HOCKET_QUIET": "1"}
    machine.run(body, *[optimizes] * ranks)
    (line,) = machine.lines
    assert "only 1400 MB" in line and "`python -m hocket.torch build`" in line
    assert machine.compiles == 0 and not list(machine.cache.iterdir())
    assert machine.run(command, {})[0][0] == 0
    assert machine.run(job, {}) == ["native"]


def test_builds_end_before_memory_runs_out(machine):
    """The two ranks have a cache each."""
    machine.compiler_does("ln -s 100 $$; mv -T $$ free_mb; exec sleep 600")
    assert machine.run(job, {}, {CACHE: str(machine.folder / "other")}) == ["python"] * 2
    assert "`python -m hocket.torch build`" in machine.lines[-1]
    assert not list(machine.folder.glob("*/*.build-*"))


def test_the_oom_killer_prefers_the_compiler(machine):
    machine.compiler_does("cat /proc/self/oom_score_adj > score")
    machine.run(job, {})
    assert (machine.folder / "score").read_text() == "1000\n"


@pytest.mark.parametrize("body", [job, step_without_a_group])
@pytest.mark.parametrize(
    "commands, cause",
    [
        ("echo g++: fatal error: Killed signal terminated program cc1plus", "out of memory"),
        ("echo clang: error: unable to execute command: Killed", "out of memory"),
        ("echo virtual memory exhausted: Cannot allocate memory", "out of memory"),
        ("while echo; do sleep 0.1; done & kill -KILL $$", "out of memory"),
        ("ulimit -f 0; echo a.s: Fatal error: No space left on device", "free some space"),
        ("echo In file a.h:; echo a.h:1:2: error: no such type", "): no such type. Correct"),
    ],
)
def test_a_failed_build_says_why(machine, body, commands, cause):
    machine.compiler_does(f"{commands}; exit 1")
    machine.run(body, {"HOCKET_OPTIMIZE": "allocator", "HOCKET_QUIET": "1"})
    (log,), (_, warning) = machine.cache.glob("*.log"), machine.lines
    assert str(log) in warning and cause in warning
    assert ("another compiler" in warning) == ("Correct" in cause)


@pytest.mark.parametrize("warm", [False, True])
def test_one_rank_without_a_compiler_makes_all_fall_back(machine, warm):
    if warm:
        machine.run(job, {})
    lacking = {**NO_COMPILER, CACHE: str(machine.folder / "cold")}
    assert machine.run(job, {}, {}, {}, lacking) == ["python"] * 4
    machine.assert_printed(f"{FALLBACK}, because rank 3")
    assert machine.compiles == warm


# ---- HOCKET_TORCH_BACKEND


def choose(*choices):
    return [{BACKEND: choice} for choice in choices]


@pytest.mark.parametrize(
    "choices, backend, printed",
    [
        (("native", "native"), "native", [COMPILING]),
        (("auto", "native", ""), "native", [COMPILING]),
        (("python", "python"), "python", []),
        (("", "", "python"), "python", ["hocket: all ranks use the Python backend"]),
    ],
)
def test_the_variable_selects_the_backend(machine, choices, backend, printed):
    assert machine.run(job, *choose(*choices)) == [backend] * len(choices)
    machine.assert_printed(*printed)


@pytest.mark.parametrize("transport", ["shm", "tcp"])
def test_conflicting_choices_fail_on_all_ranks(machine, transport):
    choices = choose("", "native", "", "", "python")
    for error in machine.run(job, *({**one, "HOCKET_TRANSPORT": transport} for one in choices)):
        assert error.startswith("Invalid") and "native on rank 1 and python on rank 4" in error
    assert machine.compiles == 0


def test_a_required_native_backend_never_falls_back(machine):
    errors = machine.run(job, {BACKEND: "native"}, {}, NO_COMPILER, {})
    assert all(error.startswith("Unsupported") for error in errors), errors
    assert "no C++ compiler" in errors.pop(2)
    assert all("unavailable on rank 2" in error for error in errors)


def test_a_misspelled_choice_fails(machine):
    for error in machine.run(job, *choose("natve", "natve")):
        assert error.startswith("Invalid") and f"{BACKEND}=natve: use auto, native, python" in error


def job_with_a_subgroup(rank, ranks, place):
    launcher.start(rank, ranks, place)
    os.environ[BACKEND] = "python" if backend_of(dist.group.WORLD).is_native else "native"
    group = dist.new_group([0, 1])
    with_options = dist.new_group([0, 1], pg_options=hocket.torch.Options(transport="tcp"))
    backend = used(group) if rank < 2 else None
    assert rank >= 2 or used(with_options) == backend
    launcher.stop()
    return backend


@pytest.mark.parametrize("outsider, backend", [({}, "native"), (NO_COMPILER, "python")])
def test_a_subgroup_follows_its_parent(machine, outsider, backend):
    assert machine.run(job_with_a_subgroup, {}, {}, outsider) == [backend, backend, None]
    assert len(machine.lines) == 1


# ---- python -m hocket.torch build


def command(rank, ranks, place):
    sys.argv[1:] = ["build"]
    with pytest.raises(SystemExit) as ended, contextlib.redirect_stdout(io.StringIO()) as output:
        runpy.run_module("hocket.torch", run_name="__main__")
    return ended.value.code, output.getvalue().strip()


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "environment, cache",
    [
        ({}, "cache"),
        (DEFAULT_CACHES, "prefix/site/hocket.extension"),
        ({**DEFAULT_CACHES, "PREFIX": UNWRITABLE}, "home/.cache/hocket/torch"),
    ],
)
def test_after_the_build_command_no_compiler_is_needed(machine, environment, cache):
    ((code, path),) = machine.run(command, environment)
    assert code == 0 and [Path(path)] == list((machine.folder / cache).glob("*.so"))
    bare = {**environment, **NO_COMPILER}
    assert machine.run(command, bare) == [(0, path)]
    if not cache.startswith("home"):
        bare["HOME"] = UNWRITABLE  # as for another user of an image
    assert machine.run(job, bare, bare) == ["native"] * 2
    machine.assert_printed()
    assert machine.compiles == 1


def test_the_build_command_copies_a_first_use_build(machine):
    machine.run(job, DEFAULT_CACHES)
    bare = {**DEFAULT_CACHES, **NO_COMPILER}
    ((_, path),) = machine.run(command, {**bare, "PREFIX": UNWRITABLE})
    machine.assert_printed(f"hocket: cannot write to {UNWRITABLE}")
    packaged = machine.folder / "prefix/site/hocket.extension" / Path(path).name
    assert machine.run(command, bare) == [(0, str(packaged))]
    assert packaged.read_bytes() == Path(path).read_bytes()


def test_the_build_command_fails_without_a_compiler(machine):
    assert machine.run(command, NO_COMPILER) == [(1, "")]
    machine.assert_printed("hocket: the native backend is unavailable: there is no C++ compiler")
