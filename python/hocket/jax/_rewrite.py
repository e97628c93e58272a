# SPDX-License-Identifier: Apache-2.0
"""Replaces the collectives of a partitioned XLA module.

Each becomes a custom call, and _order.py orders these calls. JAX's MPI interface is no alternative:
it creates each group by a split of the whole job, which fails for a computation on some of the
devices.

A module stays on Gloo as a whole if it has an operation, field or reduction that hocket does not
know. It also does if the order of its collectives cannot be enforced, such as in a loop that
changes no array.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection

from . import _calls, _hlo
from ._groups import groups_of
from ._hlo import Message, UnsupportedModule
from ._order import OrderedComputation

# It gathers in subgroups. A barrier first shows it to devices that have started a step instead.
_PROCESS_ALLGATHER = "jit__identity_fn"


def _devices_of(module: Message, job_devices: Collection[int]) -> list[int]:
    _hlo.check_fields(module.assignment, nested=True)
    devices = [partition.ids[0] for partition in module.assignment.devices]
    if module.assignment.replicas != 1 or not set(devices) <= set(job_devices):
        raise UnsupportedModule("several replicas, or devices that are not this job's")
    return devices


def _checksum(module: Message) -> int:
    """Covers what XLA leaves out when it derives run ids: the name, and most constants.

    Without it as an integer operand, two functions could share their run ids and mix their data.
    """
    value = zlib.crc32(module.name)
    for computation in module.computations:
        for op in computation.instructions:
            value = zlib.crc32(op.opcode.encode() + op.literal, value)
    return value >> 1


def rewrite(module: Message, job_devices: Collection[int]) -> bool:
    """Returns whether the module had collectives. After an exception, discard the module."""
    computations = {c.id: c for c in module.computations if not c.is_fusion}
    opcodes = {op.opcode for c in computations.values() for op in c.instructions}
    if unknown := opcodes - _hlo.LOCAL_OPCODES - set(_calls.KINDS):
        raise UnsupportedModule(f"unknown operation {min(unknown)}")
    if opcodes.isdisjoint(_calls.KINDS):
        return False
    _hlo.check_fields(module, _hlo.MODULE_FIELDS)
    devices = _devices_of(module, job_devices)
    name, checksum = module.name.decode(), _checksum(module)
    communicates: dict[int, bool] = {c.id: False for c in module.computations if c.is_fusion}
    for computation in computations.values():  # callees come first
        _hlo.check_fields(computation, _hlo.COMPUTATION_FIELDS)
        result = OrderedComputation(computation, computations)
        for op in computation.instructions:
            _hlo.check_fields(op, _hlo.INSTRUCTION_FIELDS)
            if op.opcode in _calls.KINDS:
                call = _calls.replace_collective(op, devices, computations, name, checksum)
                if result.last is None:
                    constant = result.add_constant(checksum)
                    call.operands.append(constant.id)
                    if name == _PROCESS_ALLGATHER and len(groups_of(op, len(devices))) > 1:
                        text = f"device_put or process_allgather ({name})"
                        barrier = _calls.barrier(constant.shape, devices, text, checksum)
                        result.begin_with(barrier, constant)
                result.append_communicating(call)
            elif any(communicates[callee] for callee in op.called):
                result.append_communicating(op)
            else:
                result.instructions.append(op)
        communicates[computation.id] = result.last is not None
        if result.last is not None:
            old = len(computation.instructions)
            computation.instructions.extend(result.instructions)
            del computation.instructions[:old]
    return True
