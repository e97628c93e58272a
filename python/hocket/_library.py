# SPDX-License-Identifier: Apache-2.0
"""libhocket.so and its binding (``native/``): found, and loaded on first use.

Each function exists twice. Those of ``free`` let other Python threads run meanwhile (the GIL is
given up); those of ``hold`` do not, and are for calls that return at once: giving the GIL up costs
nothing, getting it back from a thread that computes costs up to 5 ms.
"""

from __future__ import annotations

import ctypes
import functools
import importlib.util
import os
import platform
import struct
import sys
from ctypes import c_char_p, c_int, c_size_t, c_uint64, c_void_p
from importlib.machinery import PathFinder
from pathlib import Path
from types import ModuleType, SimpleNamespace

from . import _errors, _threads

WAIT_EXPIRED = _errors.WaitExpired.status
FROM_START = 1  # hk_timeout_from
SYNC_ROOTED, NO_SELF_SENDS = 1, 2  # of hk_comm_set_flags
# Of unstable/flags.h.
OWN_EVENTS, PAIRWISE_TYPES, ORIGINS, NO_DEFAULT_STREAM = 0x10000, 0x20000, 0x40000, 0x80000
GLOO_WAITS, GLOO_TREE = 0x1000000, 0x2000000
ORIGIN_SHIFT = 20
INDEPENDENT_MESSAGES = 0x4000000


class Config(ctypes.Structure):
    """hk_config."""

    _fields_ = [
        ("size", c_size_t),
        ("timeout_us", c_uint64),
        ("init_timeout_us", c_uint64),
        ("transport", c_char_p),
        ("algorithm", c_char_p),
        ("executor", c_char_p),
        ("determinism", c_char_p),
        ("wire", c_char_p),
        ("heartbeat_timeout_us", c_uint64),
        ("eager_limit", c_size_t),
        ("site", c_char_p),
    ]


class Options(ctypes.Structure):
    """hk_options. Read during the call, except what ``source`` and ``residual`` point to."""

    _fields_ = [
        ("size", c_size_t),
        ("timeout_us", c_uint64),
        ("algorithm", c_char_p),
        ("tag", c_int),
        ("priority", c_int),
        ("wire", c_char_p),
        ("after", c_void_p),
        ("after_count", c_size_t),
        ("done", c_void_p),
        ("done_arg", c_void_p),
        ("source", c_void_p),
        ("residual", c_void_p),
        ("stream", c_void_p),
    ]


# The hk_operation, and how its arguments, then its number, 1 if hk_run is to wait for a moment,
# comm and options lie in an hk_call.
_RECORDS = {
    "hk_all_reduce": (0, "PPNiN4xiiPP"),
    "hk_all_gather": (1, "PPNi16xiiPP"),
    "hk_reduce_scatter": (2, "PPNiN4xiiPP"),
    "hk_broadcast": (3, "PPNi12xiiiPP"),
    "hk_reduce": (4, "PPNiNiiiPP"),
    "hk_all_to_all": (7, "PPNi16xiiPP"),
    "hk_barrier": (8, "44xiiPP"),
}


class Id(ctypes.Structure):
    """hk_id: 128 bytes that one rank makes and all need."""

    _fields_ = [("bytes", ctypes.c_char * 128)]


class Routes(ctypes.Structure):
    """hk_tool_routes."""

    _fields_ = [
        ("shared_ranks", ctypes.c_uint32),
        ("link_mb_per_s", ctypes.c_uint32),
        ("address", ctypes.c_char * 64),
        ("round_trip_us", ctypes.c_uint32),
        ("has_high_latency", ctypes.c_uint32),
        ("is_loopback", ctypes.c_uint32),
        ("sums_span_hosts", ctypes.c_uint32),
    ]


class Library:
    """Both faces of the loaded library: ``free`` and ``hold`` (see the module), with the same
    attributes.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        loaded = ctypes.CDLL(path)  # the binding finds it by its soname
        spec = PathFinder.find_spec(f"{__package__}._binding", _folders(path))
        if spec is None or ("t" in getattr(sys, "abiflags", "") and ".abi3." in spec.origin):
            raise ImportError("it has no binding for this Python, whose build needs Python.h")
        self.binding = importlib.util.module_from_spec(spec)
        if _given() and ctypes.CDLL("libhocket.so.0")._handle != loaded._handle:
            raise ImportError("it is another library, or the process has a libhocket.so already")
        self.free, self.hold = (
            SimpleNamespace(**{f.__name__: f for f in self.binding.functions(releases_gil)})
            for releases_gil in (True, False)
        )
        # For functions that hk_run can call: what packs Frame.bytes, and the hk_operation.
        self.records = {
            getattr(self.hold, name): (struct.Struct("@" + form).pack_into, code)
            for name, (code, form) in _RECORDS.items()
        }

    def last_error(self, comm: int | None = None) -> str:
        """The last failure as a sentence: the communicator's, or without one the calling thread's.

        Ask at once.
        """
        return self.hold.hk_last_error(comm).decode(errors="replace")


_loaded: Library | None = None
_lock = _threads.Lock()


def unquote(text: str) -> str:
    """Removes surrounding white space and quotes, as hki_env does."""
    text = text.strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] + text[-1] in ('""', "''") else text


def _given() -> str:
    given = os.environ.get("HOCKET_LIBRARY", "")
    return given if os.path.exists(given) else unquote(given)


def find() -> Path:
    """Where the library is: ``HOCKET_LIBRARY`` if set, else in the package. It need not exist."""
    return Path(_given() or packaged())


def packaged() -> Path:
    paths = [Path(folder, "libhocket.so") for folder in _folders()]
    return next(filter(os.path.exists, paths), paths[0])


def _folders(*files: str) -> list[str]:
    """Returns those of ``files``, then the package's own."""
    # An editable installation has two folders: the sources, and what was compiled.
    own = [os.path.join(folder, "lib") for folder in sys.modules[__package__].__path__]
    return [os.path.dirname(os.path.realpath(file)) for file in files if os.sep in file] + own


def library() -> Library:
    """The library, loaded by the first call.

    Raises SystemFailure, with one sentence: wrong platform, or no library there.
    """
    global _loaded
    if _loaded is None:
        with _lock:
            if _loaded is None:
                _loaded = _load()
    return _loaded


@functools.cache
def binding() -> ModuleType:
    """Returns the module of native/module.c, ready for Comm's operations."""
    library().binding.set_hooks(importlib.import_module("._native", __package__))
    return library().binding


def check(status: int, errors: dict[int, type[_errors.Error]] = _errors.BY_STATUS) -> None:
    """Raises the calling thread's last failure, unless ``status`` is 0."""
    if status:
        raise errors.get(status, _errors.Error)(library().last_error())


def _load() -> Library:
    if sys.platform != "linux" or platform.machine() not in ("x86_64", "aarch64"):
        raise _errors.SystemFailure(
            f"hocket runs on Linux x86-64 and aarch64, not on {sys.platform} {platform.machine()}"
        )
    path = find()
    try:
        return Library(str(path))
    except (OSError, ImportError) as e:
        remedy = (
            "HOCKET_LIBRARY points there: name one of this version, or unset it"
            if _given()
            else "reinstall hocket, or set HOCKET_LIBRARY"
        )
        raise _errors.SystemFailure(
            f"libhocket.so cannot be loaded from {path}: {e}; {remedy}"
        ) from None
