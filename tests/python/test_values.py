# SPDX-License-Identifier: Apache-2.0
"""The package accepts the same spellings as the library."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from hocket import _values, bench
from hocket._library import find


def test_bench_sizes():
    typed = ["16MiB", "16 mb", "1.5M", " 4k\r", "1_000"]
    assert [bench.bytes_of(text) for text in typed] == [16 << 20, 16 << 20, 3 << 19, 4096, 1000]
    for text in ["12Q", "-1", "1\0M"]:
        with pytest.raises(ValueError, match="is not a size"):
            bench.bytes_of(text)


def test_names():
    assert _values.name_among("All-Reduce", bench.OPS) == "all_reduce"
    assert [_values.wire_name(text) for text in ["BF16 ", "None", "x"]] == ["bf16", "off", "x"]


@pytest.mark.parametrize("text", ["gloo", "GLOO\r", "1", "True", "off", "0", "False", " "])
def test_replace(monkeypatch, text):
    pytest.importorskip("torch")
    from hocket.torch.replacement import _replace

    monkeypatch.setenv("HOCKET_REPLACE", text)
    assert _replace._wanted({"cpu": "gloo"}) == (text in ["gloo", "GLOO\r", "1", "True"])


def settings(environment):
    """Returns what `hocket info env` says about the value of each variable."""
    command = [find().parent / "bin/hocket", "info", "env"]
    text = subprocess.check_output(command, env=environment, text=True)
    return dict(re.findall(r"^(HOCKET_\w+)=?(.*)", text, re.M))


@pytest.mark.parametrize("form", ['"{}"', "'{}'", ' " {} "\r'])
@pytest.mark.parametrize("value", ["1", ""])
def test_quotes_are_ignored_in_every_variable(monkeypatch, form, value):
    names = settings({})
    assert {"HOCKET_ADDR", "HOCKET_PORT", "HOCKET_TORCH_CACHE"} < set(names)
    quoted = dict.fromkeys(names, form.format(value))
    assert settings(quoted) == settings(dict.fromkeys(names, value))
    monkeypatch.setattr(os, "environ", quoted)
    assert {_values.getenv(name) for name in names} == {value}


def test_no_code_reads_a_variable_with_its_quotes():
    """The functions that the test above covers are the only readers."""
    raw = re.compile(
        r"""(?<![\w.])(os\.getenv|os\.environ\.get|getenv)\((["']HOCKET_|_?VARIABLE)"""
    )
    readers = {
        file.name
        for pattern in ("src/**/*.c", "tools/**/*.c", "python/hocket/**/*.py")
        for file in Path(__file__).parents[2].glob(pattern)
        for function, _ in raw.findall(file.read_text())
        if (function == "getenv") == (file.suffix == ".c") and not file.stem.endswith("_test")
    }
    assert readers == {"_library.py", "step.c"}  # which remove the quotes themselves
