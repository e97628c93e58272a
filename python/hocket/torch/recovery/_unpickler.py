# SPDX-License-Identifier: Apache-2.0
"""An unpickler that accepts what this rank's own state consists of.

PyTorch's weights_only does not suffice: it calls whatever it allows, cannot fill subclasses of dict
and list, and has one allow list for the process. So it only loads the tensors.

It loads only these objects:

- Tensors, NumPy's arrays and generators, and the standard library's common data types, such as
  argparse.Namespace, Path, defaultdict and datetime.
- Instances of the classes in its own state, such as an OmegaConf configuration.
- The functions, methods and classes that its own state refers to. The pickle may not call them.
- Dataclasses, named tuples and enums of the script, and of the packages that define the arguments
  of FaultTolerant. Hooks such as __setstate__ exclude a dataclass or a named tuple.
- The classes of packages other than PyTorch that define its optimizers.
- What the program has passed to torch.serialization.add_safe_globals.

FaultTolerant's constructor raises Invalid if the rank's own state needs more, or cannot be pickled.
Functions such as eval or os.system are refused even there. A joining rank has only the state of its
set-up, so the transfer raises Invalid for a class that training has added.
"""

from __future__ import annotations

import argparse
import array
import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import inspect
import io
import operator
import pathlib
import pickle
import random
import re
import sys
import types
import uuid
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import torch

# Functions that no state may refer to: a peer could choose their arguments.
_UNSAFE_MODULES = frozenset(
    "_io _pickle importlib io os pathlib pickle posix runpy shutil subprocess sys".split()
)
_UNSAFE_FUNCTIONS = (eval, exec, compile, __import__, setattr, vars, torch.load)
_BUILT_IN = frozenset((bool, dict, float, int, list, str, tuple, type(None)))  # quick to rule out
_HOOKS = "__call__ __deepcopy__ __del__ __getattr__ __reduce__ __reduce_ex__ __setstate__".split()


class Pickler(pickle.Pickler):
    """Leaves out the tensors, and lists them and all other objects that have no opcode."""

    def __init__(self, value: Any) -> None:
        self.stream = io.BytesIO()
        super().__init__(self.stream, protocol=4)
        self.tensors: list[Any] = []
        self.objects: list[Any] = []
        self._index: dict[int, int] = {}
        self.dump(value)

    def persistent_id(self, value: Any) -> int | None:
        if type(value) in _BUILT_IN or not (torch.is_tensor(value) or torch.is_storage(value)):
            return None
        if id(value) not in self._index:
            self._index[id(value)] = len(self.tensors)
            self.tensors.append(value)
        return self._index[id(value)]

    def reducer_override(self, value: Any) -> Any:
        self.objects.append(value)
        return NotImplemented


@functools.cache  # pickle searches all modules for some of them
def _standard_objects(numpy: Any, numpy_random: Any) -> list[Any]:
    """Returns what the pickles of the types that a state may gain at any time refer to."""
    values = [
        *(argparse.Namespace(), types.SimpleNamespace(), pathlib.Path(), pathlib.PurePath()),
        *(collections.Counter(), collections.OrderedDict(), collections.deque(), array.array("b")),
        *(collections.defaultdict(), bool, dict, float, int, list, set, str, tuple),
        *(datetime.datetime.min, datetime.date.min, datetime.time.min, datetime.timezone.utc),
        *(decimal.Decimal(), fractions.Fraction(), 1j, range(0), slice(0), bytearray),
        *(random.Random(0), re.compile(""), uuid.UUID(int=0)),
        *(torch.Size(), torch.device("cpu"), torch.strided),
        *(v for v in vars(torch).values() if type(v) in (torch.dtype, torch.qscheme)),
    ]
    if numpy:
        values += [numpy.zeros(1), numpy.float64(), *map(numpy.dtype, "?bhilqBHILQefdFDSU")]
    if numpy_random:
        values += [numpy_random.RandomState(0), numpy_random.default_rng(0)]
    return Pickler(values).objects


def _package(value: Any) -> str:
    return str(getattr(value, "__module__", None)).partition(".")[0]


def _classes_beside(owners: Iterable[Any], *more: str) -> list[type]:
    """Returns the classes of the packages that define these objects, apart from PyTorch."""
    packages = {*(_package(type(owner)) for owner in owners), *more} - {"torch"}
    modules = [m for name, m in sys.modules.copy().items() if name.partition(".")[0] in packages]
    found = (v for module in modules for v in vars(module).values() if issubclass(type(v), type))
    return [kind for kind in found if _package(kind) in packages]


def _is_record(kind: type) -> bool:
    """Returns whether an instance is loaded, copied and freed without code of the program."""
    if issubclass(kind, enum.Enum):
        return True
    is_named_tuple = kind.__bases__ == (tuple,) and hasattr(kind, "_fields")
    is_plain = dataclasses.is_dataclass(kind) and kind.__new__ is object.__new__
    has_hooks = any(hook in vars(base) for base in kind.__mro__[:-1] for hook in _HOOKS)
    return (is_named_tuple or is_plain) and not has_hooks


def _method(owner: Any, name: str) -> tuple[int, str]:
    return id(owner if isinstance(owner, type) else type(owner)), name


class AllowList:
    """What a peer's pickle may refer to. The tables hold objects by their ids.

    A new rank's state lacks what training creates. So the classes beside ``optimizers`` count as
    its own, and so do the records beside the other ``owners`` of the state and in the script.
    """

    def __init__(self, state: Any, owners: Sequence[Any], optimizers: Sequence[Any]) -> None:
        self.values: dict[int, Any] = {}
        self.classes: dict[int, type] = {}  # whose instances it may create and fill
        self.callables: dict[int, Any] = {}
        self.methods: set[tuple[int, str]] = set()
        standard = _standard_objects(sys.modules.get("numpy"), sys.modules.get("numpy.random"))
        listed: list[Any] = getattr(torch.serialization, "get_safe_globals", list)()
        trusted = [entry[0] if isinstance(entry, tuple) else entry for entry in listed]
        trusted += [*filter(inspect.isroutine, standard), *_classes_beside(optimizers), bytearray]
        trusted += [numpy.dtype] if (numpy := sys.modules.get("numpy")) else []  # for subclasses
        own = Pickler(state)
        attributes = Pickler([vars(t) for t in own.tensors if torch.is_tensor(t) and vars(t)])
        one_of_each_type = {type(tensor): tensor for tensor in own.tensors}.values()
        for value in (*standard, *own.objects, *one_of_each_type, *attributes.objects):
            self._add(value)
        for value in trusted:
            self._add_callable(value)
        for kind in filter(_is_record, _classes_beside(owners, "__main__")):
            self.values[id(kind)] = self.classes[id(kind)] = kind
            if issubclass(kind, enum.Enum):
                self._add_callable(kind)

    def _add_callable(self, value: Any) -> None:
        self.values[id(value)] = self.callables[id(value)] = value
        if isinstance(value, type):
            self.classes[id(value)] = value

    def _add(self, value: Any) -> None:
        if inspect.isroutine(value):
            if _package(value) in _UNSAFE_MODULES or any(value is f for f in _UNSAFE_FUNCTIONS):
                return
            if not isinstance(value, types.FunctionType):
                reduced = value.__reduce_ex__(4)
                if isinstance(reduced, tuple) and reduced[0] is getattr:
                    self.methods.add(_method(*reduced[1]))
        elif not isinstance(value, type):
            self._add_callable(type(value))
        self.values[id(value)] = value


def _refuse(action: str, value: Any) -> pickle.UnpicklingError:
    name = getattr(value, "__qualname__", None)
    module = getattr(value, "__module__", None) or "builtins"
    what = f"{module}.{name}" if name else f"an instance of {type(value).__qualname__}"
    return pickle.UnpicklingError(f"{action} {what}")


def _type_of(value: Any, *_: object) -> type:
    if not any(value is singleton for singleton in (None, ..., NotImplemented)):
        raise _refuse("takes the type of", value)
    return type(value)


def _subscript(generic: Any, parameters: Any) -> Any:
    if type(generic).__module__ != "typing":
        raise _refuse("indexes", generic)
    return generic[parameters]


def _checked(opcode: bytes, depth: int, table: str) -> Callable[[Any], None]:
    """Returns the opcode's handler, which first looks up the stack entry that it acts on."""
    load = pickle._Unpickler.dispatch[opcode[0]]

    def check_and_load(self: Any) -> None:
        target = type(self.stack[-depth]) if opcode == pickle.BUILD else self.stack[-depth]
        if id(target) not in getattr(self.allowed, table) and not any(
            target is substitute for substitute in self.substitutes.values()
        ):
            raise _refuse("calls" if table == "callables" else "creates", target)
        load(self)

    return check_and_load


class Unpickler(pickle._Unpickler):
    """Imports nothing. Raises UnpicklingError with a text such as "calls os.system"."""

    dispatch = {  # noqa: RUF012
        **pickle._Unpickler.dispatch,
        pickle.REDUCE[0]: _checked(pickle.REDUCE, 2, "callables"),
        pickle.NEWOBJ[0]: _checked(pickle.NEWOBJ, 2, "classes"),
        pickle.NEWOBJ_EX[0]: _checked(pickle.NEWOBJ_EX, 3, "classes"),
        pickle.BUILD[0]: _checked(pickle.BUILD, 2, "classes"),
    }

    def __init__(self, data: memoryview, tensors: Sequence[Any], allowed: AllowList) -> None:
        super().__init__(io.BytesIO(data))
        self.allowed, self._tensors = allowed, tensors
        # Pickles of methods, NoneType and typing's generics call these, which can reach anything.
        self.substitutes = {
            id(getattr): self._get_method,
            id(type): _type_of,
            id(operator.getitem): _subscript,
        }

    def load(self) -> Any:
        try:
            return super().load()
        finally:
            self.substitutes.clear()  # its cycle would keep the tensors until a collection

    def persistent_load(self, index: Any) -> Any:
        return self._tensors[index]

    def find_class(self, module: str, name: str) -> Any:
        try:
            value = functools.reduce(inspect.getattr_static, name.split("."), sys.modules[module])
        except (KeyError, AttributeError):
            raise pickle.UnpicklingError(f"refers to {module}.{name}") from None
        value = value.__func__ if isinstance(value, staticmethod) else value
        if id(value) not in self.allowed.values and id(value) not in self.substitutes:
            raise pickle.UnpicklingError(f"refers to {module}.{name}")
        return self.substitutes.get(id(value), value)

    def _get_method(self, owner: Any, name: str) -> Any:
        if isinstance(owner, enum.EnumMeta) and name in owner.__members__:
            return owner[name]
        if _method(owner, name) not in self.allowed.methods:
            raise _refuse(f"refers to the attribute {name} of", owner)
        return getattr(owner, name)

    def _instantiate(self, kind: Any, _arguments: Any) -> None:
        raise _refuse("calls", kind)  # by an opcode of protocols 0 and 1
