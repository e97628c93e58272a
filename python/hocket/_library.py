# SPDX-License-Identifier: Apache-2.0
"""libhocket.so: found, loaded on first use, its functions typed.

It is loaded twice over. Functions of ``free`` let other Python threads run meanwhile (the GIL is
given up); those of ``hold`` do not, and are for calls that return at once: giving the GIL up costs
nothing, getting it back from a thread that computes costs up to 5 ms.
"""

from __future__ import annotations

import ctypes
import functools
import importlib
import os
import platform
import struct
import sys
from ctypes import c_char_p, c_int, c_size_t, c_uint64, c_void_p
from pathlib import Path
from types import SimpleNamespace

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


class Site(ctypes.Structure):
    """hk_tool_site."""

    _fields_ = [("number", ctypes.c_uint32), ("is_declared", c_int), ("name", ctypes.c_char * 64)]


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


class Frame:
    """A call and what becomes of it: an hk_call, in whose ``request`` any operation may leave its
    own.
    """

    __slots__ = ("bytes", "at", "slot", "place")
    SIZE, ARGUMENTS, REQUEST = 88, 8, 80

    def __init__(self) -> None:
        self.bytes = ctypes.create_string_buffer(self.SIZE)
        self.at = ctypes.addressof(self.bytes)
        self.slot = c_void_p.from_buffer(self.bytes, self.REQUEST)
        self.place = self.at + self.REQUEST
        struct.pack_into("N", self.bytes, 0, self.SIZE)


# In the order of hk_operation: how the arguments of an operation, then its number, 1 if hk_run is
# to wait for a moment, comm and options lie in an hk_call. Packing them costs a quarter of what
# ctypes takes for the arguments of a call.
_RECORDS = {
    "hk_all_reduce": "PPNiN4xiiPP",
    "hk_all_gather": "PPNi16xiiPP",
    "hk_reduce_scatter": "PPNiN4xiiPP",
    "hk_broadcast": "PPNi12xiiiPP",
    "hk_reduce": "PPNiNiiiPP",
    "hk_gather": "PPNi12xiiiPP",
    "hk_scatter": "PPNi12xiiiPP",
    "hk_all_to_all": "PPNi16xiiPP",
    "hk_barrier": "44xiiPP",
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


_P, _N, _I = c_void_p, c_size_t, c_int
_TAIL = [_P, _P, _P]  # comm, options, request
_OP = _N  # hk_redop
# name -> (result, arguments)
_FUNCTIONS: dict[str, tuple[object, list[object]]] = {
    "hk_version": (_I, []),
    "hk_tool_name_is": (_I, [c_char_p, c_char_p]),
    "hk_tool_size": (_I, [c_char_p, _P]),
    "hk_tool_switch": (_I, [c_char_p, _P]),
    "hk_tool_time": (_I, [c_char_p, _P]),
    "hk_tool_setting_choice": (c_char_p, [c_char_p, c_char_p]),
    "hk_tool_wire_name": (c_char_p, [c_char_p]),
    "hk_tool_available_bytes": (c_uint64, []),
    "hk_tool_copy_streaming": (None, [_P, _P, c_size_t]),
    "hk_tool_routes_read": (None, [_P, _P]),
    "hk_tool_release_memory": (_I, [_P, _P, c_size_t, c_uint64]),
    "hk_tool_request_holds_back": (None, [_P]),
    "hk_tool_set_parent": (_I, [_P, _P, _P]),
    "hk_tool_check_ranks": (_I, [_P]),
    "hk_tool_host_of": (c_int, [_P, c_int]),
    "hk_tool_site_of": (ctypes.c_uint32, [_P, c_int, _P]),
    "hk_tool_codec": (c_char_p, [_P, c_char_p, c_char_p, _P]),
    "hk_tool_factor_orthonormalize": (None, [_P, _N, _N]),
    "hk_tool_factor_round": (None, [_P, _N, _N]),
    "hk_tool_replacement_init": (None, [_P, ctypes.c_bool, _I, _P, _P, _N]),
    "hk_tool_replacement_step": (None, [_P, ctypes.c_bool, _P, _P, _P, _N]),
    "hk_tool_replacement_next_interval": (None, [_P]),
    "hk_tool_replacement_find_partial_load": (ctypes.c_bool, [_P, _I, _P, _P]),
    "hk_last_error": (c_char_p, [_P]),
    "hk_op_premul_sum": (_I, [ctypes.c_double, _P]),
    "hk_op_free": (_I, [_OP]),
    "hk_id_create": (_I, [_P]),
    "hk_tool_id_create_local": (_I, [_P]),
    "hk_tool_bootstrap_set_flags": (None, [ctypes.c_uint32]),
    "hk_tool_bootstrap_set_variables": (None, [_P]),
    "hk_tool_bootstrap_set_store": (None, [c_char_p, c_char_p]),
    "hk_tool_flags_of": (ctypes.c_uint32, [_P, _I]),
    "hk_tool_connect_back_listen": (_I, [c_char_p, ctypes.c_uint32, _P]),
    "hk_tool_connect_back_add": (None, [c_char_p, ctypes.c_uint32, c_char_p]),
    "hk_tool_identity_read": (None, [ctypes.c_uint32, ctypes.c_uint32, _P]),
    "hk_tool_identity_conflict": (_I, [_P, _P, _P]),
    "hk_comm_create": (_I, [_P, _I, _I, _P, _P]),
    "hk_comm_create_env": (_I, [_P, _P]),
    "hk_comm_create_oob": (_I, [_P, _I, _I, _P, _P, _P]),
    "hk_comm_split": (_I, [_P, _I, _I, _P]),
    "hk_comm_create_group": (_I, [_P, _P, _I, _I, _P]),
    "hk_comm_shrink": (_I, [_P, c_uint64, _P, _P]),
    "hk_comm_grow": (_I, [_P, _I, _P, _I, _P, _P]),
    "hk_comm_admit": (_I, [_P, _I, _P]),
    "hk_comm_destroy": (_I, [_P]),
    "hk_comm_abort": (_I, [_P]),
    "hk_comm_leave": (_I, [_P]),
    "hk_comm_set_failure_scope": (_I, [_P, _I]),
    "hk_comm_set_flags": (_I, [_P, _I]),
    "hk_comm_closing": (_I, [_P]),
    "hk_comm_set_timeout": (_I, [_P, c_uint64, _I]),
    "hk_announce_exit": (None, []),
    "hk_announce_startup": (None, [c_char_p, c_char_p, _I, _I, _I, _I]),
    "hk_tool_flight_creation": (None, [_P, _I, c_char_p]),
    "hk_tool_flight_blocked_ns": (c_uint64, [_P]),
    "hk_tool_flight_message": (None, [c_char_p]),
    "hk_tool_flight_versions": (None, [c_char_p]),
    "hk_tool_flight_leave": (None, [c_char_p]),
    "hk_tool_flight_step": (None, [c_uint64]),
    "hk_tool_flight_stop": (c_size_t, [c_char_p, _P, c_size_t]),
    "hk_tool_flight_resume": (None, [c_char_p, c_char_p, c_size_t]),
    "hk_tool_flight_store": (None, [c_char_p, c_char_p]),
    "hk_tool_flight_exception": (None, [c_char_p]),
    "hk_tool_name_group": (None, [_P, c_char_p, _P]),
    "hk_tool_watch_mute": (None, []),
    "hk_tool_watch_start": (c_int, [_P]),
    "hk_tool_watch_settle": (None, [c_int]),
    "hk_tool_mismatch_lines": (c_char_p, [_P]),
    "hk_tool_python_folders": (None, [c_char_p] * 4),
    "hk_tool_python_site_add": (_I, [_P, c_char_p, _I, c_char_p]),
    "hk_tool_python_binding": (ctypes.py_object, [ctypes.py_object]),
    "hk_tool_python_interrupt": (None, []),
    "hk_tool_python_check_interrupt": (None, [_I]),
    "hk_tool_python_monitor_start": (None, [_P, _I]),
    "hk_tool_python_monitor_stop": (None, [_I]),
    "hk_tool_python_gc_callback": (None, [ctypes.py_object, ctypes.py_object]),
    "hk_tool_python_gc_trace": (None, []),
    "hk_tool_python_print_on_success": (None, [c_char_p]),
    "hk_tool_trace_phase": (None, [c_char_p]),
    "hk_tool_trace_counter": (None, [c_char_p, ctypes.c_uint64]),
    "hk_tool_flight_exit": (None, [_I]),
    "hk_tool_flight_exiting": (None, []),
    "hk_comm_in_flight": (_I, [ctypes.c_void_p]),
    "hk_fail": (_I, [c_char_p]),
    "hk_mem_share_on_fork": (_I, [_P, _P]),
    "hk_mem_register": (_I, [_P, _P, _N]),
    "hk_mem_deregister": (_I, [_P, _P]),
    "hk_comm_rank": (_I, [_P]),
    "hk_comm_ranks": (_I, [_P]),
    "hk_stats": (_I, [_P, _P]),
    "hk_all_reduce": (_I, [_P, _P, _N, _I, _OP, *_TAIL]),
    "hk_all_gather": (_I, [_P, _P, _N, _I, *_TAIL]),
    "hk_reduce_scatter": (_I, [_P, _P, _N, _I, _OP, *_TAIL]),
    "hk_broadcast": (_I, [_P, _P, _N, _I, _I, *_TAIL]),
    "hk_reduce": (_I, [_P, _P, _N, _I, _OP, _I, *_TAIL]),
    "hk_gather": (_I, [_P, _P, _N, _I, _I, *_TAIL]),
    "hk_scatter": (_I, [_P, _P, _N, _I, _I, *_TAIL]),
    "hk_all_to_all": (_I, [_P, _P, _N, _I, *_TAIL]),
    "hk_all_gather_v": (_I, [_P, _P, _P, _P, _I, *_TAIL]),
    "hk_reduce_scatter_v": (_I, [_P, _P, _P, _P, _I, _OP, *_TAIL]),
    "hk_all_to_all_v": (_I, [_P, _P, _P, _P, _P, _P, _I, *_TAIL]),
    "hk_gather_v": (_I, [_P, _N, _P, _P, _P, _I, _I, *_TAIL]),
    "hk_scatter_v": (_I, [_P, _P, _P, _P, _N, _I, _I, *_TAIL]),
    "hk_send": (_I, [_P, _N, _I, _I, *_TAIL]),
    "hk_recv": (_I, [_P, _N, _I, _I, *_TAIL]),
    "hk_recv_max": (_I, [_P, _N, _I, _I, _P, *_TAIL]),
    "hk_barrier": (_I, _TAIL),
    "hk_run": (_I, [_P]),
    "hk_group_start": (_I, [_P]),
    "hk_group_end": (_I, [_P, _P]),
    "hk_test": (_I, [_P, _P]),
    "hk_wait_for": (_I, [_P, c_uint64]),
    "hk_request_event": (_I, [_P, _P]),
    "hk_event_create": (_I, [_P]),
    "hk_event_record": (_I, [_P]),
    "hk_event_wait": (_I, [_P, c_uint64]),
    "hk_event_destroy": (None, [_P]),
}


class Library:
    """Both faces of the loaded library: ``free`` and ``hold`` (see the module), with the same
    attributes.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.free = ctypes.CDLL(path)
        self.hold = ctypes.PyDLL(path)
        for face in (self.free, self.hold):
            for name, (result, arguments) in _FUNCTIONS.items():
                function = getattr(face, name)
                function.restype, function.argtypes = result, arguments
                # For functions that hk_run can call: what packs Frame.bytes, and the hk_operation.
                function.record = None
        for code, (name, form) in enumerate(_RECORDS.items()):
            getattr(self.hold, name).record = struct.Struct("@" + form).pack_into, code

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


def find() -> Path:
    """Where the library is: ``HOCKET_LIBRARY`` if set, else in the package. It need not exist."""
    given = os.environ.get("HOCKET_LIBRARY", "")
    if not os.path.exists(given):
        given = unquote(given)
    if given:
        return Path(given)
    # An editable installation has two folders: the sources, and what was compiled.
    paths = [Path(folder, "lib", "libhocket.so") for folder in sys.modules[__package__].__path__]
    return next(filter(os.path.exists, paths), paths[0])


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
def binding() -> SimpleNamespace:
    """Returns the functions of src/inspect/python/binding/module.c."""
    found = library().hold.hk_tool_python_binding(importlib.import_module("._native", __package__))
    return SimpleNamespace(**{function.__name__: function for function in found})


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
    except (OSError, AttributeError) as e:
        remedy = (
            "HOCKET_LIBRARY points there"
            if unquote(os.environ.get("HOCKET_LIBRARY", ""))
            else "reinstall hocket, or set HOCKET_LIBRARY"
        )
        raise _errors.SystemFailure(
            f"libhocket.so cannot be loaded from {path}: {e}; {remedy}"
        ) from None
