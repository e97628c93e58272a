# SPDX-License-Identifier: Apache-2.0
"""Compiles and caches the native backend. torch has no stable ABI for c10d::Backend, so the
extension is built against the installed torch.

A finished extension appears by an atomic rename, so readers need no lock.

Ranks and jobs that share a cache compile once, on any file system. Each new job retries a failed
build. The build continues if its job is killed, unless its whole cgroup is; Ctrl-C ends it.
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
from typing import Any

import torch

from ..._errors import escaped
from ..._library import library
from ..._values import getenv
from ._build_lock import BuildLock, report
from ._build_worker import DIGEST_SOURCE, is_intact, write_log

CACHE_VARIABLE = "HOCKET_TORCH_CACHE"
OLDEST_TORCH = (2, 9)
_NEWEST_TESTED_TORCH = (2, 16)
# Stands in for ATen/ATen.h, which c10d includes: its 4000 other headers take a fifth of the build.
_SHORT_ATEN = (
    *("Context", "DeviceGuard", "core/Tensor", "core/ivalue"),
    *("ops/cat", "ops/empty", "ops/empty_strided"),
)
# Read under the import lock: sysconfig returns None while another thread initializes it.
_PYTHON_ABI = sysconfig.get_config_var("SOABI")
_MODULE = "hocket_torch_native"
_SOURCES = Path(__file__).parent / "native"
_WORKER = Path(__file__).with_name("_build_worker.py")
# The hashes of the sources, as a wheel was built with them. Images often delete headers.
_MANIFEST = Path(__file__).parents[2] / "sources.sha256"
# In site-packages. No module can have this name, so what an uninstall leaves is not importable.
_PACKAGED = "hocket.extension"
_POLL_SECONDS = 0.1
_BUILD_BYTES = 1_500_000_000
_RESERVE_BYTES = 150_000_000  # a first-use build ends if less than this is left for the job
# What g++, clang++ and the linker print under the OOM killer or `ulimit -v`.
_OUT_OF_MEMORY = (
    r"\bKilled\b|exit code (-9|137)$|out of memory|memory exhausted|Cannot allocate memory"
)
_MEMORY_REMEDY = (
    "It needs 1.5 GB: raise the limit, or run `python -m hocket.torch build` where that is free"
)
_loaded: ModuleType | None = None
_rejected: dict[Path, str] = {}  # why files or folders could not be used
BuildResults = dict[Path, int]


class BuildError(Exception):
    """The native backend is unavailable. The message gives the cause and the remedy."""

    def __str__(self) -> str:
        return escaped(super().__str__())


def _include_folder() -> Path:
    """Returns the folder of hocket/hocket.h, in a wheel or in the source tree."""
    package = Path(__file__).parents[2]
    installed = package / "include"
    return installed if installed.is_dir() else package.parents[1] / "include"


def _sources() -> dict[str, str]:
    """Returns the paths of those that exist, by name. pathlib would take milliseconds for this."""
    headers = _include_folder() / "hocket"
    paths = {"hocket.h": f"{headers}/hocket.h"} if (headers / "hocket.h").exists() else {}
    for folder in filter(os.path.isdir, (_SOURCES, headers / "unstable")):
        names = (name for name in os.listdir(folder) if name.endswith((".cpp", ".hpp", ".h")))
        paths.update((name, f"{folder}/{name}") for name in names)
    return paths


def _manifest() -> dict[str, str]:
    """Returns the hash of each source by name, or nothing in a source tree."""
    with contextlib.suppress(OSError):
        return dict(re.findall(r"^(\S+) (\w+)$", _MANIFEST.read_text("utf-8", "replace"), re.M))
    return {}


@functools.cache
def _key() -> str:
    """Names everything that the binary depends on. Its use needs no compiler and no sources."""
    hashes = _manifest()
    for name, path in _sources().items():
        with open(path, "rb", buffering=0) as source:
            hashes[name] = hashlib.sha256(source.readall()).hexdigest()
    inputs = repr((torch.version.git_version, _flags(), sorted(hashes.items())))
    digest = hashlib.sha256(inputs.encode()).hexdigest()[:16]
    glibc = str(os.confstr("CS_GNU_LIBC_VERSION")).replace(" ", "")
    return f"torch-{torch.__version__}-{_PYTHON_ABI}-{digest}-{glibc}"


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
    if missing := {"hocket.h", *_manifest()} - set(_sources()):
        raise BuildError(f"hocket's source file {min(missing)} is missing: reinstall hocket")


def _environment_caches() -> list[Path]:
    """Returns the folder beside the installed package, and that of this Python environment."""
    package = sys.modules["hocket"].__path__  # an editable installation has two folders
    sites = [Path(folder).parent for folder in package if os.path.isdir(f"{folder}/lib")]
    sites.append(Path(sysconfig.get_path("platlib")))
    return [site.absolute() / _PACKAGED for site in dict.fromkeys(sites)]


def _temporary_cache() -> Path:
    # Not tempfile.gettempdir(), which writes a file and raises if nothing is writable.
    return Path(os.environ.get("TMPDIR") or "/tmp", f"hocket-torch-{os.getuid()}")


def _caches(*, with_environment: bool = True) -> list[Path]:
    """Returns the cache folders in the order of preference."""
    if given := getenv(CACHE_VARIABLE):
        return [Path(os.path.expanduser(given)).absolute()]
    user = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    return [
        *(_environment_caches() if with_environment else []),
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
    library()  # the extension finds it and its binding by their sonames among the loaded libraries
    spec = importlib.util.spec_from_file_location(_MODULE, path)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    _loaded = module
    return module


def _binaries_in(cache: Path) -> list[Path]:
    try:
        names = os.listdir(cache) if _is_trusted(cache) else []
    except OSError as error:
        if isinstance(error, PermissionError):
            _rejected[cache] = str(error.strerror)
        return []
    return [cache / name for name in sorted(names) if re.fullmatch(r"torch-.*\.so", name)]


def _is_current(binary: Path) -> bool:
    """One that was built with another glibc counts. The dynamic loader checks whether it fits."""
    return binary.name.startswith(_key().rpartition("-")[0])


def _load_from(cache: Path) -> ModuleType | None:
    binaries = filter(_is_current, _binaries_in(cache))
    for path in sorted(binaries, key=lambda path: path.stem != _key()):
        try:
            if is_intact(path.read_bytes()):
                return _loaded or _import(path)
            _rejected[path] = "it is truncated, or its code was modified"
        except (OSError, ImportError) as error:
            _rejected[path] = getattr(error, "strerror", None) or str(error).replace(
                f"{path}: ", ""
            )
    return None


def _why_unused(binary: Path) -> str:
    if _is_current(binary):
        return f"{CACHE_VARIABLE} names another folder"
    parts = re.fullmatch(r"torch-(.*?)-(.*)-[0-9a-f]{16}(-glibc.*)?", binary.stem)
    if parts and parts[1] != str(torch.__version__):
        return f"it is for torch {parts[1]}, not {torch.__version__}"
    if parts and parts[2] != (python := _PYTHON_ABI):
        return f"it is for {parts[2]}, not {python}"
    return "it is for another version of hocket, or another build of torch"


def _name_unusable() -> str:
    """Returns a sentence on the extension that came closest to being used, or "" without any."""
    reasons = dict(_rejected)
    for cache in (*_caches(), *_environment_caches()):
        for binary in _binaries_in(cache):
            if cache not in _caches() or not _is_current(binary):  # else it is rejected, or new
                reasons.setdefault(binary, _why_unused(binary))
    best = max(reasons, key=_is_current, default=None)
    return f"{best} cannot be used: {reasons[best]}" if best else ""


def explain(error: BuildError) -> str:
    """Adds to the cause of a failed build why no earlier build could be used."""
    if why_too_old():
        return str(error)
    return f"{error}. {_name_unusable() or f'{_caches()[0]} has no usable extension'}"


def loaded() -> Any:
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


def _available_bytes() -> int:
    return int(library().hold.hki_available_bytes())


def _check_memory() -> None:
    if (available := _available_bytes()) < _BUILD_BYTES:
        raise BuildError(
            f"only {available // 10**6} MB of memory are free for a build. {_MEMORY_REMEDY}"
        )


def _compile(folder: Path, target: Path, log: Path, in_job: bool) -> None:
    """Waits for a build in a process of its own, which only Ctrl-C ends together with this one."""
    source = folder / "all.cpp"
    # One translation unit, since most of the time goes into torch's headers.
    names = sorted(file.name for file in _SOURCES.glob("*.cpp"))
    source.write_text("".join(f'#include "{name}"\n' for name in names) + DIGEST_SOURCE)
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
        *("-Xlinker", str(library().binding.__file__)),
        *(f"-L{libraries}" for libraries in _library_folders()),
        *("-lc10", "-ltorch_cpu", "-ltorch_python"),
    ]
    # It gets no pipe of the job, whose readers would wait for it.
    with tempfile.TemporaryFile(dir=target.parent) as output:
        worker = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
        try:
            while worker.poll() is None:
                # The job may grow, and ranks with other caches may be compiling too.
                if in_job and _available_bytes() < _RESERVE_BYTES:
                    _kill(worker)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    worker.wait(_POLL_SECONDS)
        except KeyboardInterrupt:
            _end(worker, folder)
            raise
        if worker.returncode:
            output.seek(0)
            write_log(log, command, f"{os.fsdecode(output.read())}exit code {worker.returncode}")
            _end(worker, folder)


def _kill(worker: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(worker.pid, signal.SIGKILL)


def _end(worker: subprocess.Popen[bytes], folder: Path) -> None:
    """Kills a build with its compiler, and releases the lock."""
    _kill(worker)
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
    if target in new and is_intact(target.read_bytes()):
        try:
            return _loaded or _import(target)
        except ImportError as error:
            write_log(log, ["import", str(target)], str(error).removeprefix(f"{target}: "))
    elif log not in new:
        return None
    cause = _explain_failure(log.read_text("utf-8", "replace").partition("\n")[2])
    raise BuildError(f"the build for torch {torch.__version__} failed (see {log}): {cause}")


def _build_once(cache: Path, earlier: BuildResults, job: str, in_job: bool) -> ModuleType:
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
                if in_job:  # only now, since waiting for another's build takes no memory
                    _check_memory()
                line = f"compiling the PyTorch backend into {cache} (once; about a minute)"
                report(". ".join(filter(None, (line, _name_unusable()))))
                _compile(folder, target, log, in_job)
        except (BuildError, OSError, KeyboardInterrupt):  # after any other, the build continues
            shutil.rmtree(folder, ignore_errors=True)
            raise
    return module


def build(
    *,
    for_environment: bool = False,
    in_job: bool = False,
    earlier: BuildResults | None = None,
    job: str = "",
) -> ModuleType:
    """Builds and loads the extension, unless another process does it first. Raises BuildError.

    ``for_environment`` prefers the Python environment's folder, which all of its users share.
    ``in_job`` gives up rather than take memory that the running job needs.
    ``earlier`` is a result of build_results(). A build that failed since is not repeated.
    ``job`` is the same on all ranks of a job.
    """
    earlier = build_results() if earlier is None else earlier
    caches = _caches(with_environment=for_environment)
    cache = _writable(caches)
    if module := _load_from(cache):
        return module
    check_prerequisites()
    try:
        return _build_once(cache, earlier, job or os.urandom(8).hex(), in_job)
    except OSError as error:
        raise BuildError(f"{error}: set {CACHE_VARIABLE} to another folder") from error


def _copy(binary: Path, folder: Path) -> Path:
    folder.mkdir(mode=0o755, parents=True, exist_ok=True)
    draft = folder / f"{os.urandom(8).hex()}.draft"
    try:
        shutil.copyfile(binary, draft)
        draft.chmod(0o755)
        return draft.replace(folder / binary.name)
    finally:
        draft.unlink(missing_ok=True)


def store(output: Path | None = None) -> Path:
    """Puts the extension into ``output``, or else into the first writable cache. Compiles it only
    if no cache has it. Returns its path. Raises BuildError.
    """
    binary = Path(str((load_cached() or build(for_environment=not output)).__file__))
    if output:
        try:
            return _copy(binary, output)
        except OSError as error:
            raise BuildError(f"{error}: choose another folder than {output}") from error
    for cache in _caches():
        with contextlib.suppress(OSError):
            if cache != binary.parent:
                binary = _copy(binary, cache)
            break
    if not getenv(CACHE_VARIABLE) and binary.parent not in _environment_caches():
        report(f"cannot write to {_caches()[0]}, so only this user will find the extension")
    return binary
