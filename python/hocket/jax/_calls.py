# SPDX-License-Identifier: Apache-2.0
"""Makes the custom calls that native/handler.c runs."""

from __future__ import annotations

import re
import zlib
from collections.abc import Mapping, Sequence

from . import _hlo
from ._groups import groups_of
from ._hlo import Message, UnsupportedModule

# The number changes with the meaning of the attributes, since compiled modules are stored.
TARGET, OLD_TARGET = "hocket_collective_v2", "hocket_collective_v1"
FENCE, RUN_ID = 0, 6
KINDS = {
    "all-reduce": 1,
    "all-gather": 2,
    "reduce-scatter": 3,
    "all-to-all": 4,
    "collective-permute": 5,
}
_TYPED_FFI = 4
# The numbers of HK_REDOP, by type and opcode.
_ARITHMETIC = {"add": 0, "multiply": 1, "minimum": 2, "maximum": 3}
_BITWISE = {"and": 5, "or": 6, "xor": 7}
_REDUCTIONS = {
    _hlo.PRED: {**_ARITHMETIC, **_BITWISE, "add": _BITWISE["or"]},
    **dict.fromkeys(_hlo.INTEGERS, _ARITHMETIC | _BITWISE),
    **dict.fromkeys(_hlo.FLOATS, _ARITHMETIC),
    **dict.fromkeys(_hlo.COMPLEX, {"add": 0}),
}


def custom_call(
    shape: Message,
    call: Sequence[int],
    groups: Sequence[int] = (),
    pairs: Sequence[int] = (),
    text: str = "",
) -> Message:
    """Returns an instruction without name, id and operands."""
    attributes = ", ".join(
        f"{name} = array<i32{': ' if values else ''}{', '.join(map(str, values))}>"
        for name, values in (("call", call), ("groups", groups), ("pairs", pairs))
    )
    attributes += (
        f", text = array<i8: {', '.join(map(str, [*text.encode('ascii', 'replace'), 0]))}>"
    )
    return _hlo.Instruction(
        opcode="custom-call",
        shape=shape,
        target=TARGET,
        api=_TYPED_FFI,
        has_side_effect=1,
        config=f"{{{attributes}}}".encode(),
    )


def keys_in(module_text: str) -> set[int]:
    """Returns the tags of a compiled module's calls, and its checksum."""
    calls = re.findall(r"hocket_collective.*?\bcall = array<i32: ([\d, ]+)>", module_text)
    return {int(number) for call in calls for number in call.split(",")[2::2]}


def _reduction(computation: Message, types: set[int]) -> int:
    ops = _hlo.index(computation)
    root = ops[_hlo.local_id(computation.root)]
    inputs = [ops[_hlo.local_id(number)].opcode for number in set(root.operands)]
    numbers = {_REDUCTIONS[kind].get(root.opcode, -1) for kind in types}
    if inputs != ["parameter"] * 2 or len(numbers) > 1 or -1 in numbers:
        of = "complex numbers" if types & _hlo.COMPLEX else " and ".join(sorted(inputs))
        raise UnsupportedModule(f"unknown reduction: {root.opcode} of {of}")
    return numbers.pop()


def _hash(value: object) -> int:
    return zlib.crc32(repr(value).encode()) >> 1


def barrier(shape: Message, devices: Sequence[int], text: str, checksum: int) -> Message:
    """Returns an all-reduce of all devices, without name, id and operand."""
    numbers = KINDS["all-reduce"], _BITWISE["or"], _hash(text), _hash(sorted(devices)), checksum
    return custom_call(shape, numbers, [len(devices), *sorted(devices)], text=text)


def replace_collective(
    op: Message,
    devices: Sequence[int],
    computations: Mapping[int, Message],
    function: str,
    checksum: int,
) -> Message:
    """Returns the call for a collective. ``devices`` has the device id of each partition."""
    _hlo.check_fields(op, _hlo.COLLECTIVE_FIELDS, nested=True)
    results, partitions = _hlo.leaves(op.shape), groups_of(op, len(devices))
    if not all(map(_hlo.elements, results)):
        raise UnsupportedModule(f"{op.opcode} of an empty or dynamic shape, or an unknown type")
    one_for_each_peer = not op.dimensions and all(len(g) == len(results) for g in partitions)
    if len(op.operands) != len(results) or (op.opcode == "all-to-all" and not one_for_each_peer):
        raise UnsupportedModule(f"unknown form of {op.opcode}")
    types = {result.type for result in results}
    reduction = _reduction(computations[op.called[0]], types) if op.called else 0
    groups = []
    for group in partitions:
        members = [devices[partition] for partition in group]
        if op.opcode in ("all-reduce", "collective-permute"):
            members.sort()  # so that more calls share a communicator
        groups += [len(members), *members]
    pairs = [devices[partition] for pair in op.pairs for partition in (pair.source, pair.target)]
    data = f"{_hlo.TYPES[results[0].type]}[{sum(map(_hlo.elements, results))}]"
    text = f"{op.opcode} {data} in {function} ({op.name.decode()})"
    tag = _hash((text, reduction, pairs))
    numbers = KINDS[op.opcode], reduction, tag, _hash(sorted(devices)), checksum
    call = custom_call(op.shape, numbers, groups, pairs, text)
    call.name, call.id, call.metadata = op.name, op.id, op.metadata
    call.operands[:], call.after[:] = op.operands, op.after
    return call
