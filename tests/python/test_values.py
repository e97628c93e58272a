# SPDX-License-Identifier: Apache-2.0
"""The package accepts the same spellings as the library."""

import pytest

from hocket import _values, bench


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
