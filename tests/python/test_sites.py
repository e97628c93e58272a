# SPDX-License-Identifier: Apache-2.0
"""Jobs whose hosts form sites. In a layout such as "abab", each letter is a host and its site."""

import hashlib
import mmap
import os
import re
import subprocess
import sys

import job
import numpy as np
import pytest
import testbed
from isolation import hosts, isolated, need

import hocket

BYTES = 3 << 20
SITE_OF = {}  # by address
VARIABLES = {"HOCKET_LIBRARY": os.environ["HOCKET_LIBRARY"], "HOCKET_LOSSLESS": "off"}
UNMEASURED = {"HOCKET_TUNE": "off"}  # on a busy machine, rates fall and round trips show gaps


def slurm(address):
    pattern = "switch." * address.count(".") + "node"
    return {"SLURM_TOPOLOGY_ADDR": address, "SLURM_TOPOLOGY_ADDR_PATTERN": pattern}


WAYS = {
    "named": lambda site, host: {"HOCKET_SITE": site},
    "slurm": lambda site, host: {"HOCKET_SITE": "auto", **slurm(f"top.{site}.n{host}")},
    "detected": lambda site, host: slurm(f"top.{site}.n{host}"),
    "auto": lambda site, host: {"HOCKET_SITE": "auto"},
    "unset": lambda site, host: {},
}


def variables_of(layout, way):
    return [WAYS[way](site, host) for host, site in enumerate(layout)]


def create(layout, rate="1000mbit", round_trip_ms=0):
    if round_trip_ms:
        need("unshare --net --mount ip tuntap add mode tap", "emulated hosts")
    hosts(len(layout))
    SITE_OF.update((testbed.address(host), site) for host, site in enumerate(layout))
    testbed.add_uplinks([ord(site) for site in layout], rate, round_trip_ms)


def run(of_host, work=lambda comm: None, placement=None, emulated=False, **variables):
    """Returns the exit code and the output of each rank. Hosts are emulated, or only pretended."""

    def main(host):
        sys.stdout = open(1, "w", buffering=1, closefd=False)
        if emulated:
            testbed.enter(host)
        work(hocket.init())

    placement = placement or range(len(of_host))
    with job.Job({**VARIABLES, **(job.bootstrap_on(0) if emulated else {}), **variables}) as ranks:
        for rank, host in enumerate(placement):
            key = {} if emulated else {"HOCKET_HOST_KEY": host}
            own = {**ranks.rank_variables(rank, len(placement)), **key, **of_host[host]}
            ranks.fork(lambda h=host: main(h), own)
        return [(process.wait(), process.output) for process in ranks.processes]


def outputs_of(*arguments, **keywords):
    results = run(*arguments, **keywords)
    assert not any(code for code, _ in results), job.describe_failures(results)
    return [output for _, output in results]


def output_of(*arguments, **keywords):
    """Returns that of rank 0."""
    return outputs_of(*arguments, **keywords)[0]


def data(rank, dtype=np.float32, size=BYTES):
    return (
        np.random.default_rng(rank).standard_normal(size // np.dtype(dtype).itemsize).astype(dtype)
    )


def crossed_bytes():
    """Unlike an interface's counter, this leaves out what a busy machine retransmits."""
    total = 0
    for host, site in enumerate(SITE_OF.values()):
        sockets = subprocess.check_output(testbed.on(host, "ss", "-HtinO"), text=True)
        for line in sockets.splitlines():
            if size := re.search(r"bytes_received:(\d+)", line):
                peer = line.split()[4].rpartition(":")[0].strip("[]").removeprefix("::ffff:")
                total += int(size[1]) * (SITE_OF.get(peer, site) != site)
    return total


def crossings(comm, call):
    """Returns how many times BYTES the call sends between sites."""
    comm.barrier()
    before = crossed_bytes() if comm.rank == 0 else 0
    comm.barrier()
    call()
    comm.barrier()
    return comm.broadcast(np.array([crossed_bytes() - before if before else 0]))[0] / BYTES


def check_crossings(comm, sites, sums=True):
    x = data(comm.rank)[: BYTES // 4 // comm.ranks * comm.ranks]
    half, root = data(comm.rank, np.float16), comm.ranks // 2
    calls = {
        "all_gather": (1, lambda: comm.all_gather(x[: len(x) // comm.ranks])),
        "broadcast": (1, lambda: comm.broadcast(x.copy(), root)),
        "integers": (2, lambda: comm.all_reduce(x.view(np.int32))),
    }
    if sums:
        calls["all_reduce"] = 2, lambda: comm.all_reduce(x)
        calls["halves"] = 2, lambda: comm.all_reduce(half)
        calls["fp8"] = 0.52, lambda: comm.all_reduce(x, wire="fp8")
        calls["reduce_scatter"] = 1, lambda: comm.reduce_scatter(x)
        calls["reduce"] = 1, lambda: comm.reduce(x, root)
    for name, (phases, call) in calls.items():
        share = crossings(comm, call) / phases / (sites - 1)
        assert 0.9 < share < 1.1, (name, share)


@pytest.mark.slow(after=1)
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("layout", "placement", "way", "threads"),
    [
        ("ababab", None, "named", 1),
        ("aaaab", None, "slurm", 2),
        ("abcab", [0, 1, 2, 3, 4, 0, 3, 0], "named", 2),
        ("abba", [0, 0, 1, 1, 2, 2, 3, 3], "slurm", 1),
        ("abcabc", None, "detected", 1),
    ],
)
@isolated
def test_each_byte_crosses_an_uplink_once(layout, placement, way, threads):
    def work(comm):
        check_crossings(comm, len(set(layout)), sums=way != "detected")

    create(layout)
    tune = "off" if way == "detected" else "on"  # Slurm's topology is no measurement
    variables = {"HOCKET_THREADS": threads, "HOCKET_TUNE": tune}
    output_of(variables_of(layout, way), work, placement, True, **variables)


@pytest.mark.slow
@isolated
def test_subgroups_and_recovery_keep_the_sites():
    def work(comm):
        with comm.split(0, -comm.rank) as reversed_ranks:
            check_crossings(reversed_ranks, 2)
        if comm.rank == 4:
            os._exit(0)
        with pytest.raises(hocket.Error):
            comm.barrier()
        comm, _ = comm.shrink()
        check_crossings(comm, 2)
        if comm.rank == 0:
            made[:] = hocket.create_id()
        check_crossings(comm.grow(5, None if comm.rank else made[:]), 2)

    def join():
        testbed.enter(5)
        job.wait_until(lambda: any(made[:]))
        check_crossings(hocket.join(4, 5, made[:]), 2)

    create("ababab")
    made = mmap.mmap(-1, 128)
    with job.Job({**VARIABLES, "HOCKET_SITE": "b"}) as spare:
        spare.fork(join)
        output_of(variables_of("ababa", "named"), work, emulated=True)
        assert spare.wait() == [0]


def print_sums(comm):
    for dtype in np.float32, np.float16:
        for size in 1 << 10, 300 << 10, 1 << 20:
            x = data(comm.rank, dtype, size // comm.ranks // 4 * 4 * comm.ranks)
            results = comm.all_reduce(x), comm.reduce_scatter(x), comm.reduce(x)
            print(hashlib.sha1(b"".join(r.tobytes() for r in results if r is not None)).hexdigest())


@pytest.mark.slow
@isolated
def test_only_declared_sites_change_bits():
    def sums(layout, way, **variables):
        return output_of(variables_of(layout, way), print_sums, **variables)

    assert sums("aaaaaa", "unset") == sums("aaabbb", "detected") == sums("abcabc", "detected")
    assert sums("ababab", "named") == sums("yxyxyx", "named") == sums("ababab", "slurm")
    assert sums("ababab", "named") != sums("aaaaaa", "unset")
    strict = {"HOCKET_DETERMINISM": "strict"}
    assert sums("ababab", "named", **strict) == sums("aaaaaa", "unset", **strict)


@isolated
def test_codecs_apply_only_between_sites():
    def work(comm):
        x = np.round(data(comm.rank, size=1 << 18) * 1000)
        exact, residual = comm.all_reduce(x), np.zeros_like(x)
        site = comm.split(comm.rank % 2)
        assert (site.all_reduce(x, wire="fp8") == site.all_reduce(x)).all()
        opposite = data(0, size=1 << 18) * (1, 1, -1, -1)[comm.rank]  # each site's sum is zero
        assert not comm.all_reduce(opposite, wire="fp8").any()
        sums = [comm.all_reduce(x, wire="fp8", residual=residual) for _ in range(32)]
        assert (comm.all_gather(sums[0]) == sums[0]).all()
        error = np.abs(sums[0] - exact).mean()
        assert 0 < np.abs(np.mean(sums, 0) - exact).mean() < error / 8

    output_of(variables_of("abab", "named"), work)


@pytest.mark.parametrize(
    ("addresses", "sites"),
    [
        ("t.r10.a t.r9.b t.r10.c t.r9.d t.r9.e", [("t.r9", 3), ("t.r10", 2)]),
        ("t.p0.r0.a t.p1.r1.b t.p0.r2.c t.p1.r3.d", [("t.p0", 2), ("t.p1", 2)]),
        ("s[0-1]..a s[0-1].r.b s[0-1].r.c", [("s[0-1].", 1), ("s[0-1].r", 2)]),
        ("t.r.a t.r.b t.r.c", []),
        ("a b c", []),
    ],
)
@isolated
def test_the_lowest_level_that_groups_the_hosts_gives_the_sites(addresses, sites):
    output = output_of(list(map(slurm, addresses.split())), HOCKET_SITE="auto", HOCKET_DEBUG="INFO")
    assert [(n, int(h)) for n, h in re.findall(r"declared site (\S+) has (\d+)", output)] == sites


@isolated
def test_an_address_that_was_copied_to_other_machines_is_ignored():
    hosts(4)
    addresses = [slurm(address) for address in ("r0.a", "r0.a", "r1.b", "r1.c")]
    assert " site " not in output_of(addresses, emulated=True, HOCKET_DEBUG="INFO", **UNMEASURED)


@pytest.mark.parametrize(
    ("sites", "placement", "error"),
    [
        ("a,,b,", None, "a site's name on ranks 0, 2, but not on ranks 1, 3: "),
        (",auto,auto,off", None, "auto on ranks 1, 2, but not on ranks 0, 3: "),
        ("a,auto", None, "a site's name on rank 0, but not on rank 1: "),
        ("a,b", [0, 0], "ranks 0 and 1 share a host, but HOCKET_SITE is 'a' and 'b'"),
        ("x" * 64, None, "is too long: use at most 63 bytes"),
    ],
)
@isolated
def test_every_rank_names_those_that_disagree(sites, placement, error):
    of_rank = [{"HOCKET_SITE": site} if site else {} for site in sites.split(",")]
    if placement:
        of_rank = [{**variables, "HOCKET_HOST_KEY": 0} for variables in of_rank]
    assert all(code and error in output for code, output in run(of_rank))


@pytest.mark.parametrize(
    ("values", "sites"),
    [
        ("0 0 1 1", ["0", "1"]),
        ("no se no", ["no", "se"]),
        ("R1 r1 r2", ["r1", "r2"]),
        ("1 1 1", ["x", "y"]),
        ("true ON auto", ["x", "y"]),
        ("0 0 0", []),
    ],
)
@isolated
def test_the_values_of_switches_are_names_if_they_differ(values, sites):
    of_host = [
        {"HOCKET_SITE": value, **slurm(f"{'xxyy'[host]}.n{host}")}
        for host, value in enumerate(values.split())
    ]
    assert re.findall(r"ed site (\S+) has", output_of(of_host, HOCKET_DEBUG="INFO")) == sites


@pytest.mark.parametrize(
    ("layout", "way", "wire", "is_lossy"),
    [("aab", "named", "auto", True), ("aaa", "slurm", "fp8", False), ("aab", "auto", "fp8", True)],
)
@isolated
def test_only_a_known_site_is_never_compressed(layout, way, wire, is_lossy):
    def work(comm):
        x = np.round(data(comm.rank, size=1 << 18) * 1000)
        assert (comm.all_reduce(x, wire=wire) != comm.all_reduce(x)).any() == is_lossy

    create(layout)
    output_of(variables_of(layout, way), work, emulated=True, **({} if is_lossy else UNMEASURED))


@isolated
def test_one_name_for_distant_hosts_gets_a_warning():
    create("aab", round_trip_ms=20)
    assert "is 'atuo' on all hosts" in output_of([{"HOCKET_SITE": "atuo"}] * 3, emulated=True)


@isolated
def test_the_configuration_overrides_the_variable():
    def work(comm):
        store = f"{os.environ['STORE']}/store"
        other = hocket.init(comm.rank, comm.ranks, store, site="aab"[comm.rank])
        x = data(0, size=1 << 18) * (1, -1, 0)[comm.rank]
        assert not other.all_reduce(x, wire="int4").any() and comm.all_reduce(x, wire="int4").any()

    with job.Job() as owner:
        output_of(variables_of("abb", "named"), work, STORE=owner.folder)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("layout", "way", "dtype", "hints"),
    [
        ("abababab", "detected", np.float32, 1),
        ("aaaabbbb", "detected", np.float16, 1),
        ("aaaabbbb", "detected", np.float32, 0),
        ("abababab", "slurm", np.float32, 0),
    ],
)
@isolated
def test_rank_0_says_once_if_the_variable_would_halve_the_traffic(layout, way, dtype, hints):
    def work(comm):
        x = data(comm.rank, dtype, 1 << 20)
        for _ in range(6):  # 1.5 s, if each byte crosses once
            comm.all_reduce(x)

    create(layout, "34mbit" if not hints else "80mbit")
    outputs = outputs_of(variables_of(layout, way), work, emulated=True, **UNMEASURED)
    assert [output.count("HOCKET_SITE=auto") for output in outputs] == [hints] + [0] * 7


@pytest.mark.parametrize("sites, placement", [("aa", "000111"), ("aabbb", "011234")])
def test_split_groups_give_the_same_bits(sites, placement):
    def work(comm):
        results = set()
        for color in (comm.rank % 2, comm.rank // 3):
            with comm.split(color, comm.rank) as group:
                sums = [group.all_reduce(data(group.rank, size=size)) for size in (4096, BYTES)]
            results.add(hashlib.sha256(b"".join(x.tobytes() for x in sums)).hexdigest())
        print(*results)

    outputs = outputs_of(variables_of(sites, "named"), work, list(map(int, placement)))
    assert len(set(outputs)) == 1 and len(outputs[0].split()) == 1, outputs
