# SPDX-License-Identifier: Apache-2.0
"""_patches.py lists exactly what hocket changes in PyTorch, and all of that still exists."""

import ast
import inspect
import os
import subprocess
import sys
from graphlib import TopologicalSorter
from pathlib import Path

import pytest
from ranks import RUN_LIMIT_S

torch = pytest.importorskip("torch")

from contract import require_native, run, start  # noqa: E402

from hocket.torch import _patches  # noqa: E402
from hocket.torch.optimization import _fused_adam, _overlap, _switch, _zero_copy  # noqa: E402

NAMES = [name for patch in _patches.PATCHES.values() for name in patch.names]
REMOVED_IN = {"ProcessGroup._set_sequence_number_for_group": (2, 14), "_shutdown_backend": (2, 7)}
ADDED_IN = {
    "_create_shrunk_process_group": (2, 10),
    "_cleanup_original_group": (2, 10),
    "_FR_SELF_RECORDING_BACKENDS": (2, 15),
}
CHANGES = """
import sys
import torch, torch.distributed as dist, torch.distributed.fsdp, torch.nn.parallel

def snapshot():
    modules = [m for name, m in sys.modules.items() if name.partition(".")[0] == "torch"]
    values = [value for module in modules for value in vars(module).values()]
    classes = [value for value in values if issubclass(type(value), type)]
    owners = modules + [c for c in classes if not str(c.__module__).startswith("hocket")]
    return {(id(owner), key): value for owner in owners for key, value in vars(owner).items()}

before = snapshot()
import hocket.torch
from hocket.torch import _patches
hocket.torch.replace("gloo")
hocket.torch.optimize()
dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
dist.all_reduce(torch.ones(1))
names = [name for patch in _patches.PATCHES.values() for name in patch.names]
listed = {(id(owner), key) for owner, key in map(_patches.resolve, names)}
for key, value in snapshot().items():
    inner = value.__func__ if type(value) is staticmethod else value
    is_definition = issubclass(type(inner), (type, type(snapshot)))
    is_ours = str((inner if is_definition else type(inner)).__module__).startswith("hocket")
    is_replaced = callable(before.get(key)) and before[key] is not value
    if is_ours or is_replaced:
        print(key[1], key in listed)
"""


@pytest.mark.parametrize("name", NAMES)
def test_a_patched_name_exists(name):
    attribute = name.partition(":")[2]
    first, end = ADDED_IN.get(attribute, (0,)), REMOVED_IN.get(attribute, (99,))
    assert hasattr(*_patches.resolve(name)) == (first <= torch.__version__ < end)


@pytest.mark.parametrize("frame", _patches.FRAMES.values(), ids=_patches.FRAMES)
def test_a_frame_has_its_variables(frame):
    code = inspect.unwrap(getattr(*_patches.resolve(frame.function))).__code__
    assert set(frame.variables) <= {*code.co_varnames, *code.co_cellvars}


@pytest.mark.parametrize(
    "item, module", [("fused-adam", _fused_adam), ("zero-copy", _zero_copy), ("overlap", _overlap)]
)
def test_an_item_is_unavailable_without_any_of_its_names(tmp_path, item, module):
    def expect_missing(text):
        _switch.optimize(item)
        assert f"on: none; {item} is not available, because torch" in _switch._last_report
        assert text in _switch._last_report

    def body(rank, ranks, place):
        start(rank, ranks, place)
        for name, variables in module.NEEDS.items():
            owner, attribute = _patches.resolve(name)
            with pytest.MonkeyPatch.context() as patch:
                for variable in variables:
                    function = inspect.unwrap(getattr(owner, attribute))
                    renamed = {
                        key: tuple(
                            v + "_" * (v == variable) for v in getattr(function.__code__, key)
                        )
                        for key in ("co_varnames", "co_cellvars")
                    }
                    patch.setattr(function, "__code__", function.__code__.replace(**renamed))
                    expect_missing(f"`{variable}`")
                    patch.undo()
                patch.delattr(owner, attribute)
                expect_missing(name.replace(":", "."))
        _switch.optimize(item)
        assert _switch.installed == {item}

    run(1, tmp_path, body)


@pytest.mark.slow
def test_nothing_else_is_patched():
    require_native()
    environment = {**os.environ, "TORCH_DEVICE_BACKEND_AUTOLOAD": "0"}
    environment["HOCKET_TORCH_BACKEND"] = "native"
    environment["HOCKET_GRADIENT_WIRE"] = "int8"
    output = subprocess.check_output(
        [sys.executable, "-c", CHANGES], env=environment, text=True, timeout=RUN_LIMIT_S
    )
    changes = [line.split() for line in output.splitlines()]
    assert [name for name, is_listed in changes if is_listed != "True"] == []
    assert {"then", "BackendConfig", "_register_backend"} <= {name for name, _ in changes}


def test_the_package_has_no_import_cycle():
    def imports(file):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.ImportFrom) and node.level:
                module = file.parents[node.level - 1].joinpath(*(node.module or "").split("."))
                yield from [module, *(module / alias.name for alias in node.names)]

    package = Path(_patches.__file__).parent
    graph = {file.with_suffix(""): set(imports(file)) for file in package.rglob("*.py")}
    assert package / "backend/_native" in list(TopologicalSorter(graph).static_order())
