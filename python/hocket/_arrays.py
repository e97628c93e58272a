# SPDX-License-Identifier: Apache-2.0
"""Describes arrays and element types to the native binding. Nothing is copied.

The binding reads NumPy arrays, Python numbers and the buffer protocol itself. For the rest, view()
reads ``__array_interface__`` or DLPack. NumPy is not needed.
"""

from __future__ import annotations

import ctypes
import enum
import functools
import math
import re
import sys
import zlib
from ctypes import c_int32, c_int64, c_uint8, c_uint16, c_uint64, c_void_p
from typing import Any, NamedTuple

from . import _errors
from ._library import binding, library
from ._tables import CODES


class Form(enum.IntEnum):
    """hki_py_form."""

    OTHER, SEQUENCE, NDARRAY, NUMPY_SCALAR, BUFFER, BOOL, INT, FLOAT, COMPLEX = range(9)


class View(NamedTuple):
    """The memory of an array."""

    address: int  # 0 only if it is empty
    element: int  # see element()
    shape: tuple[int, ...]
    strides: tuple[int, ...] | None  # in bytes; None: C order
    owner: Any  # keeps the memory

    @property
    def bytes(self) -> int:
        return math.prod(self.shape) * (self.element >> 32)


class _Tensor(ctypes.Structure):
    """DLTensor."""

    _fields_ = [
        ("data", c_void_p),
        ("device", c_int32),
        ("device_id", c_int32),
        ("ndim", c_int32),
        ("code", c_uint8),
        ("bits", c_uint8),
        ("lanes", c_uint16),
        ("shape", ctypes.POINTER(c_int64)),
        ("strides", ctypes.POINTER(c_int64)),
        ("byte_offset", c_uint64),
    ]


class _VersionedTensor(ctypes.Structure):
    """DLManagedTensorVersioned of DLPack 1."""

    READ_ONLY, IS_COPIED = 1, 2
    _fields_ = [
        ("major", ctypes.c_uint32),
        ("minor", ctypes.c_uint32),
        ("manager_ctx", c_void_p),
        ("deleter", c_void_p),
        ("flags", c_uint64),
        ("tensor", _Tensor),
    ]


# The arrays of these packages are immutable, which DLPack before version 1 cannot express.
_IMMUTABLE_PACKAGES = frozenset(("jax", "jaxlib", "tensorflow", "pyarrow"))

# The kind of element of each format character of the buffer protocol.
_FORMATS = {"b": "?", "f": "efd", "i": "bhilqn", "u": "BHILQNc", "c": ("Zf", "Zd")}
_FORMAT_KINDS = {code: kind for kind, codes in _FORMATS.items() for code in codes}
_NUMBERS = {bool: Form.BOOL, int: Form.INT, float: Form.FLOAT, complex: Form.COMPLEX}
_PROTOCOLS = ("__array_interface__", "__dlpack__", "__cuda_array_interface__")

opaque_names: dict[int, bytes] = {}  # of the elements of kind "V", for errors


def _is_masked(kind: type) -> bool:
    return issubclass(kind, getattr(sys.modules.get("numpy.ma"), "MaskedArray", ()))


def form_of(kind: type) -> Form:
    """Returns how the binding reads instances. It passes those without a buffer on to view()."""
    numpy = sys.modules.get("numpy")
    if issubclass(kind, getattr(numpy, "ndarray", ())):
        return Form.OTHER if _is_masked(kind) else Form.NDARRAY
    if issubclass(kind, getattr(numpy, "generic", ())):
        return Form.NUMPY_SCALAR
    if issubclass(kind, (list, tuple)):
        return Form.SEQUENCE
    if any(hasattr(kind, name) for name in _PROTOCOLS):
        return Form.OTHER
    return next((form for base, form in _NUMBERS.items() if issubclass(kind, base)), Form.BUFFER)


def element(kind: str, size: int, name: str) -> int:
    """Packs an hki_py_element. ``kind`` is NumPy's, or "bf"; ``size`` is in bytes."""
    bits = size * 8
    types = {"b": f"u{bits}", "c": f"f{bits // 2}" if bits > 32 else ""}
    code, name_hash = CODES.get(types.get(kind, f"{kind}{bits}")), 0
    if code is None:
        code, kind = CODES["u8"], "O" if kind == "O" else "V"
        name_hash = zlib.crc32(name.encode(errors="replace")) % 0xFFFF + 1
    packed = code | ord(kind[-1]) << 8 | name_hash << 16 | size << 32
    if name_hash:
        opaque_names[packed] = name.encode(errors="replace")
    return packed


def _element_of_typestr(text: str, name: str, has_objects: bool) -> int:
    size = int(text[2:].partition("[")[0] or 0)  # "|O" has none, "<M8[D]" a unit behind it
    kind = (
        "O" if has_objects else "V" if text[0] == ">" else "bf" if name == "bfloat16" else text[1]
    )
    if name.startswith("(numpy.record, "):  # equal to the plain structured dtype
        name = name.partition(" ")[2][:-1]
    return element(kind, size * (4 if text[1] == "U" else 1), name)


def element_of_dtype(dtype: Any) -> int:
    return _element_of_typestr("|O" if dtype.hasobject else dtype.str, str(dtype), dtype.hasobject)


def element_of_format(text: bytes, size: int) -> int:
    """Takes a format of the buffer protocol."""
    name = text.decode(errors="replace").lstrip("@=<")
    has_objects = "O" in re.sub(":[^:]*:", "", name)
    return element("O" if has_objects else _FORMAT_KINDS.get(name, "V"), size, name)


def _runs(dtype: Any) -> list[tuple[int, int]]:
    """Returns the start and end of each run of an item's bytes that are in a field."""
    if dtype.subdtype:
        base = dtype.base
        if (inner := _runs(base)) == [(0, base.itemsize)] or not base.itemsize:
            return [(0, dtype.itemsize)]
        parts = [(offset, inner) for offset in range(0, dtype.itemsize, base.itemsize)]
    elif dtype.fields:
        parts = [(field[1], _runs(field[0])) for field in dtype.fields.values()]
    else:
        return [(0, dtype.itemsize)]
    runs: list[tuple[int, int]] = []
    for start, end in sorted((at + a, at + b) for at, inner in parts for a, b in inner if a < b):
        if runs and start <= runs[-1][1]:
            start, end = runs[-1][0], max(end, runs.pop()[1])
        runs.append((start, end))
    return runs


@functools.cache  # keeps the table, whose address pending calls hold
def _field_table(runs: tuple[tuple[int, int], ...]) -> ctypes.Array[ctypes.c_uint32]:
    return (ctypes.c_uint32 * (2 * len(runs) + 2))(*(n for a, b in runs for n in (a, b - a)))


def fields_of_dtype(dtype: Any) -> int:
    """Returns the address of a list of hki_field, or 0 if an item has no bytes outside fields."""
    runs = tuple(_runs(dtype))
    return 0 if runs == ((0, dtype.itemsize),) else ctypes.addressof(_field_table(runs))


def fields_of(array: Any, item_bytes: int) -> int:
    """The same for a memoryview or a wrapper of a NumPy array."""
    dtype = getattr(array.obj if isinstance(array, memoryview) else array, "dtype", None)
    has_fields = getattr(dtype, "fields", None) and getattr(dtype, "itemsize", 0) == item_bytes
    return fields_of_dtype(dtype) if has_fields else 0


def read_only(what: str, array: Any) -> _errors.Invalid:
    return _errors.Invalid(
        f"{what}: {type(array).__name__} is not writable: the array is read-only or exports only a "
        "copy. Pass a writable one, such as numpy.array(x)"
    )


def _interface_data(array: Any, face: dict[str, Any]) -> tuple[int, bool, object]:
    """Returns the address of an array interface, whether it is read-only, and its owner.

    The owner includes the dictionary: a NumPy scalar exports a temporary that only it refers to.
    """
    data = face.get("data")
    if isinstance(data, tuple):
        return data[0], data[1], (array, face)
    held = memoryview(array if data is None else data)
    return binding().address(held) + face.get("offset", 0), held.readonly, (array, face, held)


def _exports_copy(array: Any, address: int) -> bool:
    """Returns whether a second export lies elsewhere than the first, which the caller holds."""
    kind = type(array)
    if kind.__name__ == "ndarray" and kind.__module__ == "numpy":
        return False
    return _interface_data(array, array.__array_interface__)[0] != address


def _of_interface(what: str, array: Any, face: dict[str, Any], write: bool) -> View:
    address, readonly, owner = _interface_data(array, face)
    if write and (readonly or _exports_copy(array, address)):
        raise read_only(what, array)
    text, strides = face["typestr"], face.get("strides")
    has_objects = text[1] == "O" or "'|O" in str(face.get("descr"))
    dtype = getattr(array, "dtype", face.get("descr", text) if text[1] == "V" else text)
    found = _element_of_typestr(text, str(dtype), has_objects)
    return View(address, found, tuple(face["shape"]), strides and tuple(strides), owner)


def _not_host(what: str, place: str) -> _errors.Unsupported:
    return _errors.Unsupported(
        f"{what} is in the memory of {place}, but hocket needs host "
        "memory: copy it to host memory first, or pass a CUDA tensor to torch.distributed"
    )


def _immutable(array: Any) -> bool:
    """Returns whether the package or the buffer protocol says that the array is immutable."""
    if any(c.__module__.partition(".")[0] in _IMMUTABLE_PACKAGES for c in type(array).__mro__):
        return True
    try:
        return memoryview(array).readonly
    except (BufferError, TypeError, ValueError):
        return False


def _export_dlpack(array: Any) -> object:
    try:
        return array.__dlpack__(max_version=(1, 0))
    except (TypeError, NotImplementedError):  # a producer from before DLPack 1
        return array.__dlpack__()


def _of_dlpack(what: str, array: Any, write: bool) -> View:
    if getattr(array, "is_neg", bool)():  # PyTorch exports its memory, without the sign
        raise _errors.Invalid(f"{what} is a tensor with the negative bit: pass x.resolve_neg()")
    try:
        capsule = _export_dlpack(array)
    except (BufferError, RuntimeError, TypeError) as e:
        raise _errors.Invalid(
            f"{what}: {type(array).__name__} gives no view of its memory: {e}"
        ) from None
    pointer = library().hold.PyCapsule_GetPointer
    if library().hold.PyCapsule_GetName(capsule) == b"dltensor_versioned":
        managed = _VersionedTensor.from_address(pointer(capsule, b"dltensor_versioned"))
        if managed.major != 1:
            raise _errors.Unsupported(
                f"{what}: {type(array).__name__} exports DLPack {managed.major}, but hocket reads "
                "version 1: pass numpy.from_dlpack(x)"
            )
        t, readonly = managed.tensor, managed.flags & (managed.READ_ONLY | managed.IS_COPIED)
    else:
        t, readonly = _Tensor.from_address(pointer(capsule, b"dltensor")), False
    if t.device not in (1, 3, 11):  # plain, pinned
        gpu = t.device in (2, 10, 13)  # CUDA, ROCm, managed: a GPU may still compute there
        place = f"GPU {t.device_id}" if gpu else f"a device (DLPack's kind {t.device})"
        raise _not_host(what, place)
    if write and (readonly or _immutable(array)):
        raise read_only(what, array)
    kind = {0: "i", 1: "u", 2: "f", 4: "bf", 5: "c", 6: "b"}.get(t.code, "?")
    size, rest = divmod(t.bits * t.lanes, 8)
    if rest:
        raise _errors.Unsupported(f"{what} has elements of {t.bits} bits: view them as bytes")
    shape = tuple(t.shape[i] for i in range(t.ndim))
    strides = tuple(t.strides[i] * size for i in range(t.ndim)) if t.strides else None
    name = str(getattr(array, "dtype", f"{kind}{t.bits}"))
    found = element(kind if t.lanes == 1 else "?", size, name)
    # The capsule, not consumed, keeps the memory and gives it back when it goes.
    return View((t.data or 0) + t.byte_offset, found, shape, strides, (array, capsule))


def view(array: Any, what: str, write: bool = False) -> View:
    """The memory of an array.

    ``what`` begins the text of errors ("all_reduce: out"); ``write``: it will be written.

    Raises Invalid: masked, read-only, or no array. Raises Unsupported: in the memory of a GPU.
    """
    if _is_masked(type(array)):
        raise _errors.Invalid(
            f"{what} is a masked array, whose mask would be lost: pass x.filled(value), or send "
            "x.data and x.mask"
        )
    face = getattr(array, "__array_interface__", None)
    if face is not None:
        return _of_interface(what, array, face, write)
    if hasattr(array, "__dlpack__"):
        return _of_dlpack(what, array, write)
    if hasattr(array, "__cuda_array_interface__"):
        raise _not_host(what, "a GPU")
    if hasattr(array, "to_numpy"):
        raise _errors.Invalid(f"{what}: {type(array).__name__} is no array: pass x.to_numpy()")
    raise _errors.Invalid(
        f"{what}: {type(array).__name__} is no array: pass a NumPy array, a CPU tensor, a buffer "
        "or a number, or use a call such as broadcast_object"
    )


def empty(like: Any, shape: tuple[int, ...]) -> Any:
    """A new array of that shape, of the kind and element type of ``like``: NumPy's, PyTorch's, or
    else a bytearray seen as such.

    Raises Invalid where none can be made: pass ``out``.
    """
    module = type(like).__module__.partition(".")[0]
    if module == "torch":
        return like.new_empty(shape)
    if hasattr(like, "__array_interface__") and hasattr(like, "dtype"):
        import numpy

        return numpy.empty(shape, like.dtype)
    if module == "array":
        return type(like)(like.typecode, bytes(math.prod(shape) * like.itemsize))
    if isinstance(like, (bytes, bytearray, memoryview)):
        return bytearray(math.prod(shape) * memoryview(like).itemsize)
    raise _errors.Invalid(f"a result cannot be made like a {type(like).__name__}: pass out=")


def empty_of(like: Any, packed: int, name: bytes, shape: tuple[int, ...]) -> Any:
    """Like empty(), for a peer's element and its name. Returns None if that is no known type."""
    is_tensor = type(like).__module__.partition(".")[0] == "torch"
    if not is_tensor and form_of(type(like)) != Form.NDARRAY:
        return None
    if view(like, "array").element == packed:
        return empty(like, shape)
    import numpy

    kind = chr(packed >> 8 & 0xFF)
    try:
        dtype = numpy.dtype(name.decode() if kind == "V" else f"{kind}{packed >> 32}")
    except (TypeError, ValueError, SyntaxError):
        return None
    if element_of_dtype(dtype) != packed or (is_tensor and kind == "V"):
        return None
    made = numpy.empty(shape, dtype)
    return sys.modules["torch"].from_numpy(made) if is_tensor else made
