# SPDX-License-Identifier: Apache-2.0
"""Makes the communicating instructions of a computation run in the order in which it lists them.

XLA's runtime orders two instructions only if one writes a buffer that the other uses. A loop or
branch counts as one instruction, with all buffers of its body. So each must use a buffer that its
predecessor writes. A call takes it as an extra operand. A loop or branch gets one of its inputs
through a fence: a call that copies that input, and has the extra operand. A branch that returns no
array still reads its index. So a second fence overwrites that, and stands for the branch.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping

from . import _calls, _hlo
from ._hlo import Message, UnsupportedModule, local_id

_WITHOUT_BUFFER = ("get-tuple-element", "parameter", "bitcast", "tuple", "constant")


def _has_array(op: Message) -> bool:
    return any(map(_hlo.elements, _hlo.leaves(op.shape)))


class OrderedComputation:
    """Collects the instructions of a rewritten computation."""

    def __init__(self, computation: Message, computations: Mapping[int, Message]) -> None:
        self.instructions: list[Message] = []
        self._ops, self._computations = _hlo.index(computation), computations
        self._ids = itertools.count(max(op.id for op in computation.instructions) + 1)
        self._prefix = b"hocket_order_%d" % computation.id
        self.last: Message = None  # the last instruction that communicates

    def append_communicating(self, op: Message) -> None:
        if self.last is not None:
            self._make_wait(op, self._written_by(self.last))
        if op.opcode == "conditional" and not _has_array(op):
            index = self._fence(self._ops[local_id(op.operands[0])])
            op.operands[0] = index.id
            self.instructions.append(op)
            self.last = self._fence(index)
            self.last.aliases.append(b"")  # the result is the first operand's buffer
            self.last.after.append(op.id)
        else:
            self.instructions.append(op)
            self.last = op

    def add_constant(self, value: int) -> Message:
        return self._add(_hlo.constant(value))

    def begin_with(self, call: Message, operand: Message) -> None:
        self.last = self._add(call, operand)

    def _add(self, op: Message, *operands: Message) -> Message:
        op.id = next(self._ids)
        op.name = b"%s.%d" % (self._prefix, local_id(op.id))
        op.operands[:] = [operand.id for operand in operands]
        self._ops[local_id(op.id)] = op
        self.instructions.append(op)
        return op

    def _element(self, of: Message, index: int) -> Message:
        if of.opcode == "tuple":
            return self._ops[local_id(of.operands[index])]
        shape = of.shape.elements[index]
        get = _hlo.Instruction(opcode="get-tuple-element", shape=shape, tuple_index=index)
        return self._add(get, of)

    def _fence(self, value: Message, *after: Message) -> Message:
        if not _hlo.elements(value.shape):
            raise UnsupportedModule("a loop without an array in its state")
        return self._add(_calls.custom_call(value.shape, [_calls.FENCE]), value, *after)

    def _loop_variable(self, loop: Message) -> int:
        """Returns the index of the smallest element of the state that the body writes."""
        body = self._computations[loop.called[0]]
        ops = _hlo.index(body)
        root, written = ops[local_id(body.root)], []
        for index, number in enumerate(root.operands if root.opcode == "tuple" else ()):
            source = value = ops[local_id(number)]
            while source.opcode in ("get-tuple-element", "bitcast"):
                source = ops[local_id(source.operands[0])]
            if source.opcode not in (*_WITHOUT_BUFFER, "while") and _hlo.elements(value.shape):
                written.append((_hlo.elements(value.shape), index))
        if not written:
            raise UnsupportedModule("a loop that changes no array")
        return min(written)[1]

    def _written_by(self, op: Message) -> Message:
        if op.opcode == "while" and op.shape.type == _hlo.TUPLE:
            return self._element(op, self._loop_variable(op))
        if not _has_array(op):
            raise UnsupportedModule(f"a {op.opcode} returns no array: move its collectives out")
        return op

    def _make_wait(self, op: Message, after: Message) -> None:
        if op.opcode == "custom-call":
            op.operands.append(after.id)
            return
        if op.opcode not in ("while", "conditional"):
            raise UnsupportedModule(f"collectives inside a {op.opcode}")
        first = self._ops[local_id(op.operands[0])]  # the state, or the index of the branch
        if first.shape.type != _hlo.TUPLE:
            op.operands[0] = self._fence(first, after).id
            return
        state = [self._element(first, index) for index in range(len(first.shape.elements))]
        variable = self._loop_variable(op)
        state[variable] = self._fence(state[variable], after)
        op.operands[0] = self._add(_hlo.Instruction(opcode="tuple", shape=first.shape), *state).id
        op.after.append(first.id)  # keeps its control dependencies
