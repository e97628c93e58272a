# SPDX-License-Identifier: Apache-2.0
"""Checks the NVTX ranges and USDT probes of probes_rank's rank 0, as profilers receive them.

NVTX goes to nvtx_injection.c, and gdb reads the probes. With --kernel, bpftrace and perf also
attach to the running rank; they need root and tracefs.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import job
import pytest
from flight_jobs import BUILD, HOCKET

RANK = BUILD / "tests/probes_rank"
RUN = [HOCKET, "run", "-n", "2", "--timeout", "60", "--"]
PROBES = {"operation_begin": 6, "operation_end": 6, "span_begin": 3, "span_end": 2}  # arguments
# Enclosing spans, name, bytes, root or peer, status; in the order of the calls.
EXPECTED = [
    *[("blocking", "all_reduce", 8, -1, "HK_OK")] * 3,
    ("blocking/inner", "broadcast", 400, 1, "HK_OK"),
    ("nonblocking", "all_reduce", 4096, -1, "HK_OK"),
    ("nonblocking", "all_reduce", 2048, -1, "HK_OK"),
    ("point-to-point", "send", 12, 1, "HK_OK"),
    ("point-to-point", "recv", 16, 1, "HK_OK"),
    *[("grouped", "send", 20, 1, "HK_OK"), ("grouped", "recv", 20, 1, "HK_OK")] * 2,
    ("failing", "recv", 24, 1, "HK_TIMEOUT"),
    ("failing", "all_reduce", 28, -1, "HK_TIMEOUT"),
    ("failing", "barrier", 0, -1, "HK_OK"),
    ("", "barrier", 0, -1, "HK_OK"),  # of hk_comm_destroy
]


@dataclass
class Range:
    spans: str
    name: str
    size: int
    thread: int
    begin: int
    peer: int | None = None
    end: int | None = None
    end_thread: int = 0
    status: str = "HK_OK"


class Timeline:
    """Pairs events, and checks that each range ends once, inside the spans where it began."""

    def __init__(self):
        self.spans, self.ranges, self.clock = [], {}, 0

    def begin(self, key, name, size, thread, peer=None):
        assert key not in self.ranges, f"the id {key} is used twice"
        self.clock += 1
        self.ranges[key] = Range("/".join(self.spans), name, size, thread, self.clock, peer)

    def end(self, key, thread, status):
        self.clock += 1
        found = self.ranges[key]
        assert found.end is None and found.spans == "/".join(self.spans), found
        found.end, found.end_thread, found.status = self.clock, thread, status

    def check(self, has_peers):
        ranges = list(self.ranges.values())
        assert not self.spans and all(r.end for r in ranges), (self.spans, ranges)
        got = [(r.spans, r.name, r.size, r.peer, r.status) for r in ranges]
        expected = [(*e[:3], e[3] if has_peers else None, e[4]) for e in EXPECTED]
        assert got == expected, "\n".join(map(str, got))
        for r in ranges:
            if r.spans.startswith(("blocking", "point-to-point")):
                assert r.end == r.begin + 1, r
        first, second = (r for r in ranges if r.spans == "nonblocking")
        assert second.begin < first.end, "the nonblocking operations do not overlap"
        assert first.thread == second.thread not in (first.end_thread, second.end_thread)


def output(*command, **variables):
    done = job.run(command, variables, timeout_s=120)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}"
    return done.stdout


@pytest.fixture(scope="module")
def built_in():
    return re.findall(r"^(NVTX|USDT) \w+ built in", output(HOCKET, "info"), re.M)


@pytest.fixture
def usdt(built_in):
    if "USDT" not in built_in:
        pytest.skip("built without sys/sdt.h")


def test_info_says_what_is_built_in(built_in):
    assert ("NVTX" in built_in) == (b"NVTX_INJECTION64_PATH" in RANK.read_bytes())
    assert ("USDT" in built_in) == ("stapsdt" in output("readelf", "--notes", RANK))


def test_a_tool_that_cannot_be_loaded_does_not_stop_the_job(tmp_path):
    output(*RUN, RANK, NVTX_INJECTION64_PATH=tmp_path / "missing.so")


def status_names():
    rows = re.findall(r"^(HK_\w+) +(-?\d+)", output(HOCKET, "info", "errors"), re.M)
    return {int(number): name for name, number in rows}


@pytest.mark.parametrize(
    "variables",
    [{}, {"HOCKET_EAGER_LIMIT": "1024"}, {"HOCKET_STATS": "1", "HOCKET_TRANSPORT": "tcp"}],
    ids=["default", "eager", "tcp"],
)
def test_nvtx(built_in, tmp_path, variables):
    if "NVTX" not in built_in:
        pytest.skip("built without nvtx3/nvToolsExt.h")
    library = str(BUILD / "libnvtx_injection.so")
    text = output(
        *RUN, RANK, NVTX_INJECTION64_PATH=library, NVTX_LOG=f"{tmp_path}/nvtx", **variables
    )
    pid = re.search(r"^pid (\d+)", text, re.M)[1]
    rows = [line.split("\t") for line in (tmp_path / f"nvtx.{pid}").read_text().splitlines()]
    assert {row[2] for row in rows} == {"hocket"}
    assert [i for i, row in enumerate(rows) if row[0] == "create"] == [0]
    timeline, mark = Timeline(), None
    for event, thread, _, key, payload, message in rows:
        if event == "push":
            timeline.spans.append(message)
        elif event == "pop":
            timeline.spans.pop()
        elif event == "begin":
            timeline.begin(key, message, int(payload), int(thread))
        elif event == "end":
            status = mark.removeprefix(f"{timeline.ranges[key].name} failed: ") if mark else "HK_OK"
            timeline.end(key, int(thread), status)
        mark = message if event == "mark" else None
    timeline.check(has_peers=False)


def check_usdt(text):
    """Takes lines of `probe NAME THREAD ARGUMENT...`."""
    rows = [line.split() for line in re.findall(r"^probe (.*)", text, re.M)]
    assert rows and rows.pop(-3)[0] == "span_end", text  # the one without a begin
    timeline, statuses = Timeline(), status_names()
    for probe, thread, comm, rank, *rest in rows:
        assert rank == "0" and len(rest) + 2 == PROBES[probe], text
        if probe == "span_begin":
            timeline.spans.append(rest[0])
        elif probe == "span_end":
            timeline.spans.pop()
        elif probe == "operation_begin":
            name, seq, size, peer = rest
            timeline.begin((comm, name, int(seq)), name, int(size), int(thread), int(peer))
        else:
            name, seq, size, status = rest
            timeline.end((comm, name, int(seq)), int(thread), statuses[int(status)])
            assert timeline.ranges[comm, name, int(seq)].size == int(size)
    timeline.check(has_peers=True)
    comms, _, sequence = zip(*timeline.ranges)
    assert [comm != rows[0][2] for comm in comms] == [e[4] != "HK_OK" for e in EXPECTED], comms
    assert sequence[:6] == (1, 2, 3, 4, 5, 6), sequence


@pytest.mark.parametrize("file", [RANK, BUILD / "libhocket.so"], ids=["static", "shared"])
def test_notes(usdt, file):
    notes = re.findall(
        r"Provider: hocket\s+Name: (\w+)\s+Location: .*Semaphore: (\w+)\s+Arguments: (.*)",
        output("readelf", "--notes", file),
    )
    assert {name: len(arguments.split()) for name, _, arguments in notes} == PROBES, notes
    sections = output("readelf", "--sections", "--wide", file)
    address, offset = re.search(r"\.probes +PROGBITS +(\w+) (\w+)", sections).groups()
    assert {int(semaphore, 16) for _, semaphore, _ in notes} == {int(address, 16)}
    assert int(offset, 16) % os.sysconf("SC_PAGESIZE") == 0, "the semaphore must start a page"
    assert re.search(r"\.stapsdt\.base .* AX ", sections), "perf needs it in the code segment"


def printf_format(probe):
    arguments = ["%lu", "%u", "%s", "%lu", "%lu", "%d"][: PROBES[probe]]
    return f'"probe {probe} %d {" ".join(arguments)}\\n"'


def test_gdb(usdt, tmp_path):
    if not shutil.which("gdb"):
        pytest.skip("needs gdb")
    script = ["set debuginfod enabled off", "set disable-randomization off"]
    for probe, count in PROBES.items():
        arguments = ", ".join(f"$_probe_arg{i}" for i in range(count))
        printf = f"printf {printf_format(probe)}, $_thread, {arguments}"
        script += [f"break -probe-stap hocket:{probe}", "commands", "silent", printf, "cont", "end"]
    (tmp_path / "gdb").write_text("\n".join([*script, "run", "quit $_exitcode\n"]))
    wrapper = '[ "$HOCKET_RANK" = 0 ] && exec gdb -nx -batch -x "$1" "$0" > "$1.out"; exec "$0"'
    # LeakSanitizer does not tmp_path under a debugger.
    output(*RUN, "sh", "-c", wrapper, RANK, tmp_path / "gdb", ASAN_OPTIONS="detect_leaks=0")
    check_usdt((tmp_path / "gdb.out").read_text())


@contextmanager
def waiting_rank() -> Iterator[int]:
    """Yields the pid of rank 0, which makes its calls after SIGUSR1."""
    with job.Job() as ranks:
        launcher = ranks.start([*RUN, RANK, "--wait"])
        yield int(job.wait_until(lambda: re.search(r"(?m)^pid (\d+)\n", launcher.output))[1])
        assert launcher.wait() == 0


def test_kernel_bpftrace(usdt):
    program = 'interval:ms:100 { printf("attached\\n"); }'
    for probe, count in PROBES.items():
        arguments = ", ".join("str(arg2)" if i == 2 else f"arg{i}" for i in range(count))
        program += f"usdt:{RANK}:hocket:{probe} "
        program += f"{{ printf({printf_format(probe)}, tid, {arguments}); }}"
    with waiting_rank() as pid:
        # Each CPU has its own output buffer, so events stay in order only on one.
        for thread in os.listdir(f"/proc/{pid}/task"):
            os.sched_setaffinity(int(thread), {min(os.sched_getaffinity(0))})
        command = ["bpftrace", "-q", "-B", "line", "-p", str(pid), "-e", program]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as tracer:
            assert tracer.stdout.readline() == "attached\n"
            os.kill(pid, signal.SIGUSR1)
            check_usdt(tracer.stdout.read())


def test_kernel_perf(usdt, tmp_path):
    perf = ["perf", "--buildid-dir", tmp_path / "cache"]
    output(*perf, "buildid-cache", "--add", RANK)
    output(*perf, "probe", "-x", RANK, "--add", "%sdt_hocket:operation_begin")
    try:
        with waiting_rank() as pid:
            # perf starts the command when it has attached, and ends it when the rank has ended.
            resume = f"kill -USR1 {pid}; exec sleep 60"
            record = ["record", "-o", tmp_path / "data", "-e", "sdt_hocket:operation_begin"]
            subprocess.run([*perf, *record, "-p", str(pid), "--", "sh", "-c", resume])
    finally:
        output(*perf, "probe", "--del", "sdt_hocket:operation_begin")
    text = output(*perf, "script", "-i", tmp_path / "data")
    got = re.findall(r"arg5=(\d+) arg6=(-?\d+)", text)
    assert got == [(str(size), str(peer)) for _, _, size, peer, _ in EXPECTED], text
