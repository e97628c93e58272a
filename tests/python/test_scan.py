# SPDX-License-Identifier: Apache-2.0
"""Comm.scan and Comm.exscan, against NumPy."""

import numpy as np
import pytest
from ranks import run

import hocket


def prefixes(rank, ranks, place):
    inputs = (np.arange(ranks * 6).reshape(ranks, 2, 3) * 5 % 7).astype(np.float32)
    with hocket.init() as comm:
        for op, function in {"sum": np.add, "max": np.maximum}.items():
            expected = function.accumulate(inputs)
            x = inputs[rank].copy()
            assert np.array_equal(comm.scan(x, op), expected[rank])
            before = comm.exscan(x, op, async_op=True).wait()
            assert np.array_equal(before, expected[rank - 1]) if rank else before is None
            assert comm.exscan(x, op, out=x) is (x if rank else None)
            assert np.array_equal(x, expected[max(rank - 1, 0)])
        assert comm.scan(np.array([rank == 1])).tolist() == [rank >= 1]
        with pytest.raises(hocket.Unsupported, match="scan: op is avg"):
            comm.scan(x, "avg")


@pytest.mark.parametrize("ranks", [1, 3])
def test_prefixes(tmp_path, ranks):
    run(ranks, tmp_path, prefixes)
