# SPDX-License-Identifier: Apache-2.0
"""When HOCKET_LOSSLESS compresses, and what the tools show of it."""

import json
import os
import re
import subprocess

import job
import numpy as np
import pytest
from ranks import file_barrier, hocket_command, run

import hocket

SLOW = {"HOCKET_PACE": "100mbit"}
BYTES = 1 << 20


def tool(*words):
    return subprocess.check_output([hocket_command(), *words], text=True)


def gather(rank, ranks, place, variables, inspect=lambda: None):
    os.environ.update(HOCKET_TRANSPORT="tcp", HOCKET_STATS="1", **variables)
    x = np.random.default_rng(0).standard_normal((ranks, BYTES // 4), np.float32)
    x[:, BYTES // 8 :] = 0
    with hocket.init() as comm:
        assert comm.all_gather(x[rank]).tobytes() == x.tobytes()
        file_barrier(rank, range(ranks), f"{place}.sent")
        seen = None if rank else inspect()
        file_barrier(rank, range(ranks), place)
    return seen


@pytest.mark.parametrize(
    ("variables", "compresses"),
    [
        ({}, False),
        (SLOW, True),
        ({**SLOW, "HOCKET_FLIGHT_RECORDER": "off"}, True),
        ({**SLOW, "HOCKET_LOSSLESS": "0"}, False),
        ({**SLOW, "HOCKET_SECURITY": "private"}, False),
        ({"HOCKET_LOSSLESS": "1", "HOCKET_SECURITY": "private"}, True),
        ({"HOCKET_PACE": "100gbit"}, False),
    ],
)
def test_settings(variables, compresses, tmp_path, capfd):
    run(3, tmp_path, gather, variables)
    saved = list(map(int, re.findall(r"compression: saved (\d+)", capfd.readouterr().err)))
    assert saved == pytest.approx([0.58 * 2 * BYTES] * 3 * compresses, rel=0.03)


def test_top_and_trace_show_the_saving(tmp_path):
    def inspect():
        return tool("top", "--once"), tool("top", "--json", "--link-rate", "8mbit")

    folders = {"HOCKET_TRACE": str(tmp_path / "trace"), "HOCKET_FLIGHT_RECORDER": str(tmp_path)}
    (table, answer), _ = run(2, tmp_path, gather, SLOW | folders, inspect)
    assert re.search(r"net bit/s saved link.*\n(.* 58 ?%.*\n.*\n){2}", table), table
    rank = json.loads(answer)["jobs"][0]["ranks"][0]
    sent, saved = rank["network_bytes_per_second"], rank["saved_bytes_per_second"]
    assert [saved, 1e6 * rank["link_utilization"]] == pytest.approx(
        [0.58 * sent, 0.42 * sent], 0.03
    )
    report = tool("trace", tmp_path / "trace")
    assert "saved 1.2 MB, 58 % of the network traffic" in report and " 1.05 " in report


def test_perf_does_not_compress():
    launch = [hocket_command(), "run", "-n", 2, "--transport", "tcp", "--", hocket_command()]
    variables = {"HOCKET_LOSSLESS": "on", "HOCKET_STATS": 1}
    output = job.run([*launch, *"perf all_reduce -b 1M -e 1M".split()], variables).stdout
    assert "tcp: sent" in output and "saved" not in output
