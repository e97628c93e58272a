# SPDX-License-Identifier: Apache-2.0
"""The library logs a network fault once for each rank, and names only the program's calls."""

import job
import pytest
from isolation import block, hosts, isolated, shell


@pytest.mark.parametrize("tune", [{}, {"HOCKET_TUNE": "off"}], ids=["default", "tune off"])
@isolated
def test_a_wrong_mtu_is_logged_once(build, tune):
    hosts(2)
    shell("for h in 0 1; do ip -n host$h link set eth0 gso_max_segs 1; done")
    block(1, "-m length --length 1300: -j DROP")
    with job.Job({**job.bootstrap_on(0), "HOCKET_STALL": "1s", **tune}) as ranks:
        first, _ = ranks.start_ranks(
            [build / "tests/scripted_rank", "timeout size=8000", "all_reduce size=262144"],
            [job.emulated(0), job.emulated(1)],
        )
        job.wait_until(lambda: "wrong MTU" in first.output)
        ranks.wait()
        warnings = [line for line in first.output.splitlines() if " WARN " in line]
        assert sum("wrong MTU" in line for line in warnings) == 1, warnings
        assert any("has waited" in line for line in warnings), warnings
