# SPDX-License-Identifier: Apache-2.0
"""Runs random C programs under the configurations of configurations.py, and checks that table."""

import ast
import itertools
import os
import random
import re
import shlex
from pathlib import Path

import configurations as table
import job
import pytest
from configurations import Configuration, Space
from isolation import block, hosts, isolated

SOURCE = Path(__file__).parents[2]
SPACE = Space(table.C)
COVERING = list(SPACE.covering())
PEER_SCOPE = (
    "scope=peer ranks=processes transport=shm,shm,tcp,hosts recovery=none "
    "ending=kill,kill,leave,leave,exit,fail,timeout"
)


def run(build, folder, seed, configuration, *words):
    variables = configuration.variables(folder)
    if not Path(variables.get("HOCKET_LIBIBVERBS", ".")).exists():
        pytest.skip("the mock RDMA device needs infiniband/verbs.h")
    command = [str(build / "tests/random_rank"), str(seed), *str(configuration).split(), *words]
    print("replay:", shlex.join(job.local(command, variables)))
    result = job.run(command, variables)
    print(result.stdout)
    return result


@pytest.mark.sampled(6)
@pytest.mark.parametrize("seed", range(4 * len(COVERING)))
def test_every_pair(build, tmp_path, seed):
    assert run(build, tmp_path, seed, COVERING[seed % len(COVERING)]).returncode == 0


@pytest.mark.slow(after=2)
@pytest.mark.sampled(6)
@pytest.mark.parametrize("seed", range(500))
def test_peer_scope_loses_nothing(build, tmp_path, seed):
    result = run(build, tmp_path, seed, SPACE.draw(random.Random(seed), PEER_SCOPE))
    assert result.returncode == 0 and "outlived their senders" in result.stdout


@pytest.mark.sampled(4)
@pytest.mark.parametrize("single_copy", table.SETTINGS["single_copy"])
@pytest.mark.parametrize("seed", range(40))
def test_copy_protocols(build, tmp_path, seed, single_copy):
    """Two ranks, which are not oversubscribed."""
    given = f"single_copy={single_copy} transport=shm slots=default ending=none recovery=none"
    configuration = SPACE.draw(random.Random(seed), given)
    assert run(build, tmp_path, seed, configuration, "size=least").returncode == 0


@pytest.mark.slow(after=1)
@pytest.mark.sampled(4)
@pytest.mark.parametrize("more", ["streams=4", "security=private", "recovery=shrink ending=kill"])
@pytest.mark.parametrize("seed", range(40))
def test_lossless_compression_changes_no_bit(build, tmp_path, seed, more):
    given = "lossless=on transport=tcp ranks=processes compression=off slots=default tracing=stats"
    configuration = SPACE.draw(random.Random(seed), f"{given} {more}")
    result = run(build, tmp_path, seed, configuration)
    assert result.returncode == 0
    assert "lossless compression: saved" in result.stdout or configuration["ending"] != "none"


def compare_threads(build, folder, seed, given, *words):
    given += " ending=none recovery=none sockets=default,small"
    configuration = SPACE.draw(random.Random(seed), given)
    os.environ["HOCKET_LIBRARY"] = str(build / "libhocket.so")
    os.environ.update(HOCKET_DEBUG="INFO", HOCKET_DEBUG_SUBSYS="TUNING", HOCKET_SOCKETS="1")
    if configuration["streams"] != "auto":  # a call is split only if it has chunks for each stream
        configuration["slots"] = "few"
    digests = set()
    for threads in "124":
        configuration["threads"] = threads
        result = run(build, folder, seed, configuration, "sums=inexact", *words)
        assert result.returncode == 0
        assert ("parts, threads" in result.stdout) == (threads != "1")
        digests.add(re.search(r"digest (\d+)", result.stdout)[1])
    assert len(digests) == 1


@pytest.mark.slow(after=1)
@pytest.mark.sampled(5)
@pytest.mark.parametrize(
    "given",
    [
        "transport=shm",
        "transport=hosts compression=off",
        "transport=tcp,hosts compression=fp8,int8",
        "transport=tcp security=private",
    ],
)
@pytest.mark.parametrize("seed", range(25))
@isolated
def test_threads_change_no_bit(build, tmp_path, seed, given):
    compare_threads(build, tmp_path, seed, given)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(10))
@isolated
def test_threads_change_no_bit_if_a_host_accepts_no_connections(build, tmp_path, seed):
    hosts(2)
    block(1, "-i eth0 -p tcp --syn -j REJECT --reject-with tcp-reset")
    os.environ.update(job.bootstrap_on(0))
    given = "transport=hosts interface=any determinism=run"
    compare_threads(build, tmp_path, seed, given, "testbed=on")


@pytest.mark.sampled(6)
@pytest.mark.parametrize("seed", range(150))
def test_sites_change_bits_only_if_declared(build, tmp_path, seed):
    given = "transport=tcp,hosts ranks=processes determinism=run,strict ending=none recovery=none"
    configuration, digests = SPACE.draw(random.Random(seed), given), {}
    for sites, *words in ["off"], ["detected"], ["named"], ["named", "names=other"]:
        configuration["sites"] = sites
        result = run(build, tmp_path, seed, configuration, "sums=inexact", "hosts=3", *words)
        assert result.returncode == 0
        digests.setdefault(sites == "named", set()).add(re.search(r"digest (.*)", result.stdout)[1])
    assert [len(digests[declared]) for declared in (False, True)] == [1, 1]


@pytest.mark.parametrize("text", SPACE.refused())
def test_a_refused_pair_is_named(build, tmp_path, text):
    for pair in table.pairs_in(text):
        configuration = Configuration.parse(" ".join(["transport=tcp ending=none", *pair]))
        # An algorithm is refused only in a program with a large sum.
        results = (run(build, tmp_path, seed, configuration) for seed in range(100))
        result = next(result for result in results if result.returncode)
        error = re.search("(hk_comm_create_env|HK_UNSUPPORTED).*", result.stdout)
        assert error and all(name in error[0] for name in table.REFUSED[text])


@pytest.mark.parametrize("generator", [table.C, table.DIFFERENTIAL, table.LOOPS])
def test_the_configurations_have_exactly_the_valid_pairs(generator):
    space = Space(generator)
    rows = [str(configuration).split() for configuration in space.covering()]
    assert {frozenset(p) for row in rows for p in itertools.combinations(row, 2)} == space.pairs()


def switches():
    """Returns the variables, setters and options that the sources define."""
    torch = SOURCE / "python/hocket/torch"
    header = re.sub(r"(?s)/\*.*?\*/", "", (SOURCE / "include/hocket/hocket.h").read_text())
    found = re.findall(r'{"(HOCKET_\w+)"', (SOURCE / "src/os/settings_table.c").read_text())
    found += re.findall(r'"(\w*GLOO_\w+)"', (torch / "base/_gloo_settings.py").read_text())
    found += re.findall(r"hk_comm_set_\w+", header)
    for name, body in re.findall(r"struct (hk_config|hk_options) {([^}]*)", header):
        found += [f"{name}.{field}" for field in re.findall(r"(\w+)(?:\)\(.*\))?;", body)]
    for name, file in (
        ("Options", "backend/_group.py"),
        ("FaultTolerant", "recovery/_fault_tolerant.py"),
    ):
        node = ast.parse((torch / file).read_text())
        for part in name, "__init__":
            node = next(child for child in node.body if getattr(child, "name", "") == part)
        found += [f"{name}.{argument.arg}" for argument in node.args.kwonlyargs]
    return set(found)


def test_every_switch_is_in_the_table_or_excused():
    values = [value for setting in table.SETTINGS.values() for value in setting.values()]
    drawn = Configuration.parse(" ".join(value.variables for value in values))
    listed = {*drawn, *" ".join([table.COVERED, *table.EXCUSED.values()]).split()}
    foreign = {"FAKE_CPUS", *Configuration.parse(table.SLURM)}
    assert switches() == listed - foreign, "update tests/support/configurations.py"
