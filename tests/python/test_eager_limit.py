# SPDX-License-Identifier: Apache-2.0
"""The eager_limit keyword of hocket.init."""

import numpy as np
import pytest
from ranks import run

import hocket


def head_to_head(rank, ranks, place):
    with hocket.init(eager_limit=4096, timeout=20) as comm:
        received = np.zeros(512)
        comm.send(np.full(512, float(rank)), 1 - rank)
        comm.recv(received, 1 - rank)
        assert (received == 1 - rank).all()


def disagree(rank, ranks, place):
    with pytest.raises(hocket.Error, match="HOCKET_EAGER_LIMIT"):
        hocket.init(eager_limit=1024 << rank)


def test_both_ranks_may_send_first(tmp_path):
    run(2, tmp_path, head_to_head)


def test_ranks_must_agree(tmp_path):
    run(2, tmp_path, disagree)


@pytest.mark.parametrize("limit", [-1, 2**20 + 1, 2**64 + 8])
def test_a_limit_out_of_range_is_invalid(limit):
    with pytest.raises(hocket.Invalid, match=f"eager_limit is {limit}"):
        hocket.init(0, 1, eager_limit=limit)
