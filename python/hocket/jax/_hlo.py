# SPDX-License-Identifier: Apache-2.0
"""Reads XLA's HloModuleProto, for which jaxlib ships no classes.

The schema has only the fields that hocket uses. protobuf preserves the others.
"""

from __future__ import annotations

import math
from collections.abc import Container
from typing import Any

from google.protobuf import descriptor_pb2, message_factory
from google.protobuf.unknown_fields import UnknownFieldSet

Message = Any

# NAME=NUMBER[:TYPE], with * for a repeated field. The default type is int64.
_SCHEMA = {
    "Module": "name=1:bytes *computations=3:Computation assignment=15:Assignment",
    "Computation": "*instructions=2:Instruction id=5 root=6 is_fusion=7",
    "Instruction": """name=1:bytes opcode=2:string shape=3:Shape metadata=7:bytes tuple_index=13
        *dimensions=14 channel=26 target=28:string id=35 *operands=36 *after=37 *called=38
        config=43:bytes *groups=49:Ids *pairs=52:Pair has_side_effect=65 global_ids=71 api=77
        group_list=87:GroupList iota_groups=92:IotaGroups mesh_groups=93:MeshGroups
        literal=8:bytes *aliases=74:bytes""",
    "Literal": "shape=1:Shape *i32=4",
    "Shape": "type=2 *dimensions=3 *elements=4:Shape layout=5:bytes *is_dynamic=6",
    "Assignment": "replicas=1 partitions=2 *devices=3:Ids",
    "Ids": "*ids=1",
    "Pair": "source=1 target=2",
    "GroupList": "*groups=1:Ids",
    "IotaGroups": "count=1 size=2 *shape=3 *order=4",
    "MeshGroups": "mesh=1:Mesh *axes=2:AxisRef",
    "Mesh": "*axes=1:Axis *ids=2 iota=3:Iota",
    "Iota": "*shape=1 *order=2",
    "Axis": "name=1:bytes size=2",
    "AxisRef": "index=1 part=2:SubAxis",
    "SubAxis": "outer_size=1 size=2",
}

# The other fields of the tested releases. None of them changes what a collective does.
MODULE_FIELDS, COMPUTATION_FIELDS, INSTRUCTION_FIELDS = range(26), range(10), range(104)
# Sharding, layout constraint, frontend attributes, statistics, origin and backend configuration.
COLLECTIVE_FIELDS = {40, 56, 68, 82, 88, 99}

# Operations that do not communicate.
LOCAL_OPCODES = frozenset(
    """abs acos acosh add add-dependency after-all and asin asinh atan2 atanh batch-norm-grad
    batch-norm-inference batch-norm-training bitcast bitcast-convert broadcast call cbrt ceil
    cholesky clamp compare complex concatenate conditional constant convert convolution copy cosh
    cosine count-leading-zeros custom-call divide domain dot dynamic-reshape dynamic-slice
    dynamic-update-slice erf exp2 exponential exponential-minus-one fft floor fma fusion gather
    get-dimension-size get-tuple-element imag infeed iota is-finite log log-plus-one log2 logistic
    map maximum minimum mulhi multiply negate not opt-barrier or outfeed pad parameter partition-id
    popcnt power ragged-dot real reduce reduce-precision reduce-window remainder replica-id reshape
    reverse rng rng-bit-generator rng-get-and-update-state round-nearest-afz round-nearest-even
    rsqrt scaled-dot scan scatter select select-and-scatter set-dimension-size shift-left
    shift-right-arithmetic shift-right-logical shuffle sign sine sinh slice sort sqrt
    stochastic-convert subtract tan tanh topk transpose triangular-solve tuple while xor""".split()
)

PRED, I32, TUPLE = 1, 4, 13
INTEGERS, FLOATS, COMPLEX = set(range(2, 10)), {10, 11, 12, 16}, {15, 18}
# XLA widens types of fewer bits before it communicates.
_TYPE_NAMES = "bool i8 i16 i32 i64 u8 u16 u32 u64 f16 f32 f64 c64 bf16 c128".split()
TYPES = dict(zip(sorted({PRED} | INTEGERS | FLOATS | COMPLEX), _TYPE_NAMES))


class UnsupportedModule(Exception):
    """Says what keeps a module on Gloo."""


def _message_classes() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="hocket_hlo.proto")
    for name, fields in _SCHEMA.items():
        message = file.message_type.add(name=name)
        for text in fields.split():
            label, number, kind = [*text.replace(":", "=").split("="), "int64"][:3]
            field = message.field.add(name=label.lstrip("*"), number=int(number))
            field.label = field.LABEL_REPEATED if "*" in label else field.LABEL_OPTIONAL
            if kind in _SCHEMA:
                field.type, field.type_name = field.TYPE_MESSAGE, f".{kind}"
            else:
                field.type = getattr(field, f"TYPE_{kind.upper()}")
    return message_factory.GetMessages([file])


_classes = _message_classes()
Module, Instruction = _classes["Module"], _classes["Instruction"]


def check_fields(message: Message, known: Container[int] = (), nested: bool = False) -> None:
    """Raises UnsupportedModule for a field that is neither in the schema nor in ``known``."""
    for unknown in UnknownFieldSet(message):
        if unknown.field_number not in known:
            where = message.DESCRIPTOR.name
            raise UnsupportedModule(f"unknown field {unknown.field_number} in {where}")
    for field, value in message.ListFields() if nested else ():
        if field.message_type:
            for child in [value] if hasattr(value, "DESCRIPTOR") else value:
                check_fields(child, nested=True)


def constant(value: int) -> Message:
    shape = _classes["Shape"](type=I32, layout=b"")
    literal = _classes["Literal"](shape=shape, i32=[value]).SerializeToString()
    return Instruction(opcode="constant", shape=shape, literal=literal)


def local_id(number: int) -> int:
    """Returns an instruction's id within its computation. The upper half may hold that one's."""
    return number & 0xFFFFFFFF


def index(computation: Message) -> dict[int, Message]:
    return {local_id(op.id): op for op in computation.instructions}


def leaves(shape: Message) -> list[Message]:
    return [leaf for s in shape.elements for leaf in leaves(s)] if shape.type == TUPLE else [shape]


def elements(shape: Message) -> int:
    """Returns the number of elements of an array that the handler can copy, or else 0."""
    return math.prod(shape.dimensions) if shape.type in TYPES and not any(shape.is_dynamic) else 0
