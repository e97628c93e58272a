# SPDX-License-Identifier: Apache-2.0
"""Compiles and caches the native backend. torch has no stable ABI for c10d::Backend, so the
extension is built against the installed torch.

A finished extension appears by an atomic rename, so readers need no lock. The lock only keeps ranks
from building at the same time, and the kernel releases it when a builder is killed.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import hashlib
import importlib.util
import os
import shlex
import shutil
import stat
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import torch

from .._library import library

CACHE_VARIABLE = "HOCKET_TORCH_CACHE"
OLDEST_TORCH = (2, 13)
_MODULE = "hocket_torch_native"
_SOURCES = Path(__file__).parent / "native"
_loaded: ModuleType | None = None
FailedBuilds = dict[Path, int]


class BuildError(Exception):
    """The native backend is unavailable. The message gives the cause and the remedy."""


def _include_folder() -> Path:
    """Returns the folder of hocket/hocket.h, in a wheel or in the source tree."""
    package = Path(__file__).parents[1]
    installed = package / "include"
    return installed if installed.is_dir() else package.parents[1] / "include"


@functools.cache
def _key() -> str:
    """Names everything that the binary depends on. A compiler need not exist to use it."""
    files = [*sorted(_SOURCES.iterdir()), _include_folder() / "hocket" / "hocket.h"]
    versions = (torch.version.git_version, _flags(), os.confstr("CS_GNU_LIBC_VERSION"))
    digest = hashlib.sha256(repr(versions).encode())
    for file in files:
        if file.suffix in (".cpp", ".hpp", ".h"):
            digest.update(file.read_bytes())
    return (
        f"torch-{torch.__version__}-{sysconfig.get_config_var('SOABI')}-{digest.hexdigest()[:16]}"
    )


def _flags() -> list[str]:
    return [
        *("-std=c++20", "-O2", "-fPIC", "-fvisibility=hidden", "-pthread"),
        "-UNDEBUG" if torch.version.debug else "-DNDEBUG",
        f"-D_GLIBCXX_USE_CXX11_ABI={int(torch.compiled_with_cxx11_abi())}",
    ]


def compile_flags() -> list[str]:
    """Returns the compiler's flags, with the include paths."""
    headers = Path(torch.__file__).parent / "include"
    system = (headers, headers / "torch/csrc/api/include", sysconfig.get_path("include"))
    return [*_flags(), f"-I{_include_folder()}", *(f"-isystem{folder}" for folder in system)]


def _compiler() -> list[str]:
    """Returns the compiler's command. Raises BuildError if a build cannot succeed."""
    version = tuple(int(part) for part in torch.__version__.split(".")[:2])
    if version < OLDEST_TORCH:
        oldest = ".".join(map(str, OLDEST_TORCH))
        raise BuildError(f"torch {torch.__version__} is too old: install {oldest} or later")
    try:
        given = shlex.split(os.environ.get("CXX", ""))
    except ValueError as error:
        raise BuildError(f"CXX={os.environ['CXX']}: {error}: correct or unset CXX") from None
    choices = [given] if given else [["c++"], ["g++"], ["clang++"]]
    command = next((choice for choice in choices if shutil.which(choice[0])), None)
    if command is None:
        raise BuildError(
            f"CXX={given[0]} is not a program: correct or unset CXX"
            if given
            else "there is no C++ compiler: install g++, or set CXX"
        )
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        raise BuildError("Python's headers are missing: install python3-dev or its equivalent")
    return command


def check_prerequisites() -> None:
    """Raises BuildError if a build cannot succeed."""
    _compiler()


def _environment_cache() -> Path:
    return Path(sysconfig.get_path("data"), "share", "hocket", "torch")


def _temporary_cache() -> Path:
    # Not tempfile.gettempdir(), which writes a file and raises if nothing is writable.
    return Path(os.environ.get("TMPDIR") or "/tmp", f"hocket-torch-{os.getuid()}")


def _caches(*, with_environment: bool = True) -> list[Path]:
    """Returns the cache folders in the order of preference."""
    if given := os.environ.get(CACHE_VARIABLE, "").strip():
        return [Path(os.path.expanduser(given)).absolute()]
    user = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    return [
        *([_environment_cache()] if with_environment else []),
        *([user / "hocket" / "torch"] if user.is_absolute() else []),
        _temporary_cache(),
    ]


def _is_trusted(cache: Path) -> bool:
    """Returns False for a folder in /tmp that another user has made, or can write to."""
    if cache != _temporary_cache():
        return True
    found = cache.lstat()
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.getuid() and not found.st_mode & 0o022


def _import(path: Path) -> ModuleType:
    global _loaded
    library()  # the extension finds libhocket by its soname among the loaded libraries
    spec = importlib.util.spec_from_file_location(_MODULE, path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    _loaded = module
    return module


def _is_intact(path: Path) -> bool:
    """Checks the digest at the end of a binary. Loading a truncated one would crash."""
    content = path.read_bytes()
    return hashlib.sha256(content[:-32]).digest() == content[-32:]


def _load_from(cache: Path) -> ModuleType | None:
    path = cache / f"{_key()}.so"
    with contextlib.suppress(OSError, ImportError):
        if _is_trusted(cache) and _is_intact(path):
            return _loaded or _import(path)
    return None


def load_cached() -> ModuleType | None:
    """Returns the extension if it is loaded or cached."""
    return _loaded or next(filter(None, map(_load_from, _caches())), None)


def _writable(caches: list[Path]) -> Path:
    for cache in caches:
        with contextlib.suppress(OSError):
            cache.mkdir(mode=0o755, parents=True, exist_ok=True)
            if _is_trusted(cache) and not os.statvfs(cache).f_flag & os.ST_NOEXEC:
                tempfile.TemporaryFile(dir=cache).close()
                return cache
    raise BuildError(
        f"cannot write executable files to {' or '.join(map(str, caches))}: "
        f"set {CACHE_VARIABLE} to a folder that allows it"
    )


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[bool]:
    """Yields False on a file system without locks, where each rank builds for itself."""
    with contextlib.ExitStack() as stack:
        try:
            fcntl.flock(stack.enter_context(open(path, "a")), fcntl.LOCK_EX)
            locked = True
        except OSError:
            locked = False
        yield locked


def _work_prefix() -> str:
    """Names the host, since on some network file systems a lock excludes only local processes."""
    return f"{_key()}.build-{os.uname().nodename}+"


def _compile(target: Path) -> None:
    """Builds in a folder of its own, so that the compiler of a killed rank harms nothing.

    Raises BuildError with the compiler's command and output.
    """
    with tempfile.TemporaryDirectory(prefix=_work_prefix(), dir=target.parent) as folder:
        source, binary = Path(folder, "all.cpp"), Path(folder, "all.so")
        # One translation unit, since most of the time goes into torch's headers.
        names = sorted(file.name for file in _SOURCES.glob("*.cpp"))
        source.write_text("".join(f'#include "{name}"\n' for name in names))
        command = [
            *_compiler(),
            *compile_flags(),
            *(f"-iquote{_SOURCES}", "-shared", str(source), "-o", str(binary), library().path),
            f"-L{Path(torch.__file__).parent / 'lib'}",
            *("-lc10", "-ltorch_cpu", "-ltorch_python"),
        ]
        environment = {**os.environ, "TMPDIR": folder}
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, env=environment
        )
        if done.returncode:
            output = (done.stdout + done.stderr).decode(errors="replace")
            raise BuildError(f"{shlex.join(command)}\n{output}exit code {done.returncode}")
        with binary.open("r+b") as file:
            file.write(hashlib.sha256(file.read()).digest())
        binary.chmod(0o755)
        binary.replace(target)


def failed_builds() -> FailedBuilds:
    """Returns the logs of failed builds, each with its modification time."""
    logs = {}
    for cache in _caches():
        with contextlib.suppress(OSError):
            log = cache / f"{_key()}.log"
            logs[log] = log.stat().st_mtime_ns
    return logs


def _build_once(cache: Path, retry: FailedBuilds) -> ModuleType:
    log = cache / f"{_key()}.log"
    failure = BuildError(
        f"the build for torch {torch.__version__} failed: see {log}, or set CXX to another "
        "compiler (g++ 11 and 12 and clang++ 14 are known to work)"
    )
    with _locked(cache / f"{_key()}.lock") as locked:
        if module := _load_from(cache):
            return module
        if failed_builds().get(log) not in (None, retry.get(log)):
            raise failure
        for leftover in cache.glob(f"{_work_prefix()}*") if locked else ():
            shutil.rmtree(leftover, ignore_errors=True)
        # One write, so that the output of other ranks cannot split the line.
        line = f"hocket: compiling the PyTorch backend into {cache} (once; about a minute)\n"
        print(line, end="", file=sys.stderr, flush=True)
        try:
            _compile(target := cache / f"{_key()}.so")
            return _loaded or _import(target)
        except (BuildError, OSError, ImportError) as error:
            log.write_text(f"{error}\n", "utf-8", errors="replace")
            raise failure from None


def build(*, for_environment: bool = False, retry: FailedBuilds | None = None) -> ModuleType:
    """Builds and loads the extension, unless another process does it first. Raises BuildError.

    ``for_environment`` prefers the Python environment's folder, which all of its users share.
    ``retry`` is an earlier result of failed_builds(). A build that failed since is not repeated.
    """
    retry = failed_builds() if retry is None else retry
    caches = _caches(with_environment=for_environment)
    if for_environment and (module := _load_from(caches[0])):
        return module
    cache = _writable(caches)
    if module := _load_from(cache):
        return module
    check_prerequisites()
    try:
        return _build_once(cache, retry)
    except OSError as error:
        raise BuildError(f"{error}: set {CACHE_VARIABLE} to another folder") from error
