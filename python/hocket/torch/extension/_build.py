# SPDX-License-Identifier: Apache-2.0
"""Compiles and caches the native backend. torch has no stable ABI for c10d::Backend, so the
extension is built against the installed torch.

A finished extension appears by an atomic rename, so readers need no lock.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib.util
import itertools
import os
import re
import shlex
import shutil
import signal
import stat
import subprocess
import sys
import sysconfig
import tempfile
import time
from pathlib import Path
from types import ModuleType

import torch

from ..._library import library
from ..._values import getenv
from ._build_lock import BuildLock, report
from ._build_worker import write_log

CACHE_VARIABLE = "HOCKET_TORCH_CACHE"
OLDEST_TORCH = (2, 9)
_NEWEST_TESTED_TORCH = (2, 16)
# Stands in for ATen/ATen.h, which c10d includes: its 4000 other headers take a fifth of the build.
_SHORT_ATEN = (
    *("Context", "DeviceGuard", "core/Tensor", "core/ivalue"),
    *("ops/cat", "ops/empty", "ops/empty_strided"),
)
_MODULE = "hocket_torch_native"
_SOURCES = Path(__file__).parent / "native"
_WORKER = Path(__file__).with_name("_build_worker.py")
_POLL_SECONDS = 0.1
# What g++, clang++ and the linker print under the OOM killer or `ulimit -v`.
_OUT_OF_MEMORY = (
    r"\bKilled\b|exit code (-9|137)$|out of memory|memory exhausted|Cannot allocate memory"
)
_MEMORY_REMEDY = (
    "It needs 1.5 GB: raise the limit, or run `python -m hocket.torch build` where that is free"
)
_loaded: ModuleType | None = None
BuildResults = dict[Path, int]


class BuildError(Exception):
    """The native backend is unavailable. The message gives the cause and the remedy."""


def _include_folder() -> Path:
    """Returns the folder of hocket/hocket.h, in a wheel or in the source tree."""
    package = Path(__file__).parents[2]
    installed = package / "include"
    return installed if installed.is_dir() else package.parents[1] / "include"


def _sources_in(folder: Path) -> list[str]:
    """Avoids pathlib, which would take milliseconds of each start."""
    names = sorted(os.listdir(folder))
    return [f"{folder}/{name}" for name in names if name.endswith((".cpp", ".hpp", ".h"))]


@functools.cache
def _key() -> str:
    """Names everything that the binary depends on. A compiler need not exist to use it."""
    headers = _include_folder() / "hocket"
    files = [*_sources_in(_SOURCES), f"{headers}/hocket.h", *_sources_in(headers / "unstable")]
    versions = (torch.version.git_version, _flags(), os.confstr("CS_GNU_LIBC_VERSION"))
    digest = hashlib.sha256(repr(versions).encode())
    for file in files:
        with open(file, "rb", buffering=0) as source:
            digest.update(source.readall())
    return (
        f"torch-{torch.__version__}-{sysconfig.get_config_var('SOABI')}-{digest.hexdigest()[:16]}"
    )


def _flags() -> list[str]:
    return [
        *("-std=c++20", "-fPIC", "-fvisibility=hidden", "-pthread"),
        *("-O1", "-DAT_PER_OPERATOR_HEADERS"),  # for a short build; libhocket moves the data
        "-UNDEBUG" if torch.version.debug else "-DNDEBUG",
        f"-D_GLIBCXX_USE_CXX11_ABI={int(torch.compiled_with_cxx11_abi())}",
    ]


def _library_folders() -> list[Path]:
    """Returns the folders of torch's libraries. conda keeps them outside of the package."""
    folders = [Path(torch.__file__).parent / "lib"]
    with contextlib.suppress(OSError):
        maps = os.fsdecode(Path("/proc/self/maps").read_bytes())
        folders += map(Path, re.findall(r" (/.*)/libtorch_(?:cpu|python)\.so[.\d]*$", maps, re.M))
    return list(dict.fromkeys(folders))


def _torch_headers() -> Path:
    """Returns the include folder beside torch's libraries. Raises BuildError if there is none."""
    folders = dict.fromkeys(folder.parent / "include" for folder in _library_folders())
    for folder in reversed(folders):  # conda's package may link to some of them, but not pybind11
        if (folder / "torch/csrc/distributed/c10d/Backend.hpp").exists():
            return folder
    raise BuildError(
        f"torch's headers are not in {' or '.join(map(str, folders))}: install torch from PyPI or "
        "conda-forge"
    )


def compile_flags() -> list[str]:
    """Returns the compiler's flags, with the include paths."""
    headers = _torch_headers()
    system = (headers, headers / "torch/csrc/api/include", sysconfig.get_path("include"))
    return [*_flags(), f"-I{_include_folder()}", *(f"-isystem{folder}" for folder in system)]


def torch_version() -> tuple[int, ...]:
    return tuple(int(part) for part in torch.__version__.split(".")[:2])


def why_too_old() -> str | None:
    if torch_version() >= OLDEST_TORCH:
        return None
    oldest = ".".join(map(str, OLDEST_TORCH))
    return f"torch {torch.__version__} is too old: install {oldest} or later"


def _compiler() -> list[str]:
    """Returns the compiler's command. Raises BuildError if a build cannot succeed."""
    if too_old := why_too_old():
        raise BuildError(too_old)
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
    _torch_headers()


def _environment_cache() -> Path:
    return Path(sysconfig.get_path("data"), "share", "hocket", "torch")


def _temporary_cache() -> Path:
    # Not tempfile.gettempdir(), which writes a file and raises if nothing is writable.
    return Path(os.environ.get("TMPDIR") or "/tmp", f"hocket-torch-{os.getuid()}")


def _caches(*, with_environment: bool = True) -> list[Path]:
    """Returns the cache folders in the order of preference."""
    if given := getenv(CACHE_VARIABLE):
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
    return hashlib.sha256(memoryview(content)[:-32]).digest() == content[-32:]


def _load_from(cache: Path) -> ModuleType | None:
    path = cache / f"{_key()}.so"
    with contextlib.suppress(OSError, ImportError):
        if _is_trusted(cache) and _is_intact(path):
            return _loaded or _import(path)
    return None


def loaded() -> ModuleType | None:
    return _loaded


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


def _compile(folder: Path, target: Path, log: Path) -> None:
    """Waits for a build in a process of its own, which only Ctrl-C ends together with this one."""
    source = folder / "all.cpp"
    # One translation unit, since most of the time goes into torch's headers.
    names = sorted(file.name for file in _SOURCES.glob("*.cpp"))
    source.write_text("".join(f'#include "{name}"\n' for name in names))
    if torch_version() <= _NEWEST_TESTED_TORCH:
        (folder / "ATen").mkdir()
        includes = "".join(f"#include <ATen/{name}.h>\n" for name in _SHORT_ATEN)
        (folder / "ATen" / "ATen.h").write_text(includes)
    command = [
        *(sys.executable, "-I", "-S", str(_WORKER), str(folder), str(target), str(log)),
        *_compiler(),
        f"-isystem{folder}",
        *compile_flags(),
        *(f"-iquote{_SOURCES}", "-shared", str(source), "-o", str(folder / "all.so")),
        *("-Xlinker", library().path),  # after a crash, clang++ would preprocess a plain input
        *(f"-L{libraries}" for libraries in _library_folders()),
        *("-lc10", "-ltorch_cpu", "-ltorch_python"),
    ]
    # It gets no pipe of the job, whose readers would wait for it.
    with tempfile.TemporaryFile(dir=target.parent) as output:
        worker = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
        try:
            worker.wait()
        except KeyboardInterrupt:
            _end(worker, folder)
            raise
        if worker.returncode:
            output.seek(0)
            write_log(log, command, f"{os.fsdecode(output.read())}exit code {worker.returncode}")
            _end(worker, folder)


def _end(worker: subprocess.Popen[bytes], folder: Path) -> None:
    """Kills a build with its compiler, and releases the lock."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(worker.pid, signal.SIGKILL)
    worker.wait()
    shutil.rmtree(folder, ignore_errors=True)


def build_results() -> BuildResults:
    """Returns the binaries and the logs of failures in the caches, with modification times."""
    results = {}
    for cache, suffix in itertools.product(_caches(), ("so", "log")):
        with contextlib.suppress(OSError):
            path = cache / f"{_key()}.{suffix}"
            results[path] = path.stat().st_mtime_ns
    return results


def _explain_failure(output: str) -> str:
    """Returns the cause and the remedy, from a log without its command line."""
    if re.search(_OUT_OF_MEMORY, output, re.M):
        return f"the compiler was killed or ran out of memory. {_MEMORY_REMEDY}"
    if full := re.search("No space left on device|Disk quota exceeded", output):
        return f"{full[0]}: free some space, or set {CACHE_VARIABLE} to another folder"
    errors = re.findall(r"\berror: (.+)", output) or output.strip().splitlines() or ["no output"]
    return (
        f"{errors[0][:300]}. Correct that, or set CXX to another compiler (g++ 11 and 12 and "
        "clang++ 14 are known to work)"
    )


def _new_result(target: Path, log: Path, earlier: BuildResults) -> ModuleType | None:
    """Returns the extension if a build has ended since ``earlier``. Raises BuildError if badly."""
    new = dict(build_results().items() - earlier.items())
    if target in new and _is_intact(target):
        try:
            return _loaded or _import(target)
        except ImportError as error:
            write_log(log, ["import", str(target)], str(error).removeprefix(f"{target}: "))
    elif log not in new:
        return None
    cause = _explain_failure(log.read_text("utf-8", "replace").partition("\n")[2])
    raise BuildError(f"the build for torch {torch.__version__} failed (see {log}): {cause}")


def _build_once(cache: Path, earlier: BuildResults, job: str) -> ModuleType:
    target, log = cache / f"{_key()}.so", cache / f"{_key()}.log"
    lock = BuildLock(cache, f"{_key()}.build-", job)
    while not (module := _new_result(target, log, earlier)):
        folder = lock.try_acquire()
        if not folder:
            time.sleep(_POLL_SECONDS)
            continue
        try:
            if _new_result(target, log, earlier):  # it appeared just before the lock was taken
                shutil.rmtree(folder, ignore_errors=True)
            else:
                report(f"compiling the PyTorch backend into {cache} (once; about a minute)")
                _compile(folder, target, log)
        except (BuildError, OSError, KeyboardInterrupt):  # after any other, the build continues
            shutil.rmtree(folder, ignore_errors=True)
            raise
    return module


def build(
    *, for_environment: bool = False, earlier: BuildResults | None = None, job: str = ""
) -> ModuleType:
    """Builds and loads the extension, unless another process does it first. Raises BuildError.

    ``for_environment`` prefers the Python environment's folder, which all of its users share.
    ``earlier`` is a result of build_results(). A build that failed since is not repeated.
    ``job`` is the same on all ranks of a job.
    """
    earlier = build_results() if earlier is None else earlier
    caches = _caches(with_environment=for_environment)
    if for_environment and (module := _load_from(caches[0])):
        return module
    cache = _writable(caches)
    if module := _load_from(cache):
        return module
    check_prerequisites()
    try:
        return _build_once(cache, earlier, job or os.urandom(8).hex())
    except OSError as error:
        raise BuildError(f"{error}: set {CACHE_VARIABLE} to another folder") from error
