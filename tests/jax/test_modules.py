# SPDX-License-Identifier: Apache-2.0
"""The rewrite of real XLA modules with what a later release might add, and the handler's ABI."""

import random
import subprocess
from pathlib import Path

import jaxlib
import pytest
from jaxlib import _hlo as xla

from hocket.jax import _groups, _hlo, _plugin

HERE = Path(__file__).parent
NEW_FIELD = b"\xc0\x0c\x01"  # number 200


def parse(groups="{{0,1,2,3},{4,5,6,7}}", reduction="add(a, b)"):
    text = f"""HloModule example, num_partitions=8
        sum {{ a = f32[] parameter(0)  b = f32[] parameter(1)  ROOT c = f32[] {reduction} }}
        ENTRY main {{
            x = f32[4] parameter(0)
            ROOT y = f32[4] all-reduce(x), channel_id=1, replica_groups={groups},
                use_global_device_ids=true, to_apply=sum }}"""
    module = _hlo.Module.FromString(xla.hlo_module_from_text(text).as_serialized_hlo_module_proto())
    module.assignment.replicas, module.assignment.partitions = 1, 8
    for device in range(8):
        module.assignment.devices.add(ids=[device])
    return module, module.computations[-1].instructions[-1]


@pytest.fixture(autouse=True)
def eight_devices(monkeypatch):
    monkeypatch.setattr(_plugin, "_devices", set(range(8)))
    _plugin._warn_once.cache_clear()


@pytest.mark.parametrize(
    ("text", "groups"),
    [
        ("{{7,1,2},{0,3,4,5,6}}", "712 03456"),
        ("[4,2]<=[2,4]T(1,0)", "04 15 26 37"),
        ("mesh['a'=2,'b'=2,'c'=2] {'c','a'}", "0415 2637"),
        ("mesh['a'=8] {'a':(2)2}", "02 13 46 57"),
    ],
)
def test_encodings_of_groups(text, groups):
    module, op = parse(text)
    assert " ".join("".join(map(str, group)) for group in _groups.groups_of(op, 8)) == groups
    rewritten = _plugin._transform(module.SerializeToString())
    assert "all-reduce" not in xla.HloModule.from_serialized_hlo_module_proto(rewritten).to_string()


def expect_gloo(module, caplog, why):
    for _ in range(2):
        assert _plugin._transform(module.SerializeToString()) is None
    (warning,) = caplog.messages
    assert f"example stays on Gloo: {why}" in warning


@pytest.mark.parametrize("where", range(7))
def test_unknown_field(where, caplog):
    module, op = parse("mesh['a'=8] {'a'}")
    main = module.computations[-1]
    places = (
        module,
        main,
        main.instructions[0],
        op,
        op.shape,
        op.mesh_groups.mesh,
        module.assignment,
    )
    places[where].MergeFromString(NEW_FIELD)
    expect_gloo(module, caplog, "unknown field 200")


@pytest.mark.parametrize("opcode", ["ragged-all-to-all", "send", "something-new"])
def test_unknown_operation(opcode, caplog):
    module, _ = parse()
    module.computations[-1].instructions.add(opcode=opcode)
    expect_gloo(module, caplog, f"unknown operation {opcode}")


@pytest.mark.parametrize("reduction", ["subtract(a, b)", "add(a, a)"])
def test_unknown_reduction(reduction, caplog):
    expect_gloo(parse(reduction=reduction)[0], caplog, "unknown reduction")


def test_damaged_modules_raise_nothing():
    rng, data, outcomes = random.Random(1), parse()[0].SerializeToString(), set()
    for _ in range(3000):
        damaged = bytearray(data)
        damaged[rng.randrange(len(data))] = rng.randrange(256)
        outcomes.add(type(_plugin._transform(bytes(damaged))))
    assert outcomes == {bytes, type(None)}


# Each of our structs with XLA's name, and the fields that the handler uses.
ABI = {
    "version Api_Version": "major=major_version minor=minor_version",
    "metadata Metadata": "version=api_version traits=traits",
    "extension Metadata_Extension": "type=extension_base.type metadata=metadata",
    "buffer Buffer": "type=dtype data=data rank=rank dims=dims",
    "array Array": "count=size data=data",
    "error_args Error_Create_Args": "message=message code=errc",
    "ordinal_args DeviceOrdinal_Get_Args": "context=ctx ordinal=device_ordinal",
    "run_id_args RunId_Get_Args": "context=ctx id=run_id",
    "api Api": """create_error=XLA_FFI_Error_Create device_ordinal=XLA_FFI_DeviceOrdinal_Get
        run_id=XLA_FFI_RunId_Get""",
    "frame CallFrame": """header.extension=extension_start api=api context=ctx operands.at=args.args
        results.count=rets.size results.at=rets.rets attributes.count=attrs.size
        attributes.at=attrs.attrs""",
}


def test_abi_matches_the_header_of_jaxlib():
    source = """#include "xla_abi.h"
        #include <xla/ffi/api/c_api.h>
        #define SAME(a, b) _Static_assert((int)(a) == (int)(b), #a);
        #define TYPE(name, number, dtype, scalars) SAME(XLA_FFI_DataType_##name, number)
        XLA_TYPES(TYPE) SAME(XLA_MAJOR, XLA_FFI_API_MAJOR)
        SAME(XLA_METADATA, XLA_FFI_Extension_Metadata)
        SAME(XLA_UNKNOWN_ERROR, XLA_FFI_Error_Code_UNKNOWN)"""
    for names, fields in ABI.items():
        ours, theirs = names.split()
        for a, b in (field.split("=") for field in fields.split()):
            source += f"\nSAME(offsetof(xla_{ours}, {a}), offsetof(XLA_FFI_{theirs}, {b}))"
            source += f"\nSAME(sizeof((xla_{ours} *)0)->{a}, sizeof((XLA_FFI_{theirs} *)0)->{b})"
    folders = f"-I{HERE.parents[1]}/python/hocket/jax/native", f"-I{jaxlib.__path__[0]}/include"
    subprocess.run(["cc", "-fsyntax-only", *folders, "-xc", "-"], input=source.encode(), check=True)
