# SPDX-License-Identifier: Apache-2.0
"""Gloo's contract: what the creation of a group needs, waits for and reads from the environment."""

import os
import time
from datetime import timedelta
from pathlib import Path

import pytest
from ranks import file_barrier, say, stop, wait_for, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import (  # noqa: E402
    LONG,
    ON_GLOO,
    both_names,
    check_backend,
    run,
    select,
    start,
    total,
)

import hocket  # noqa: E402

TLS = {"GLOO_DEVICE_TRANSPORT": "TCP_TLS"}
hocket_only = pytest.mark.skipif(ON_GLOO, reason="about hocket's own settings")


class BasicStore(dist.Store):
    """Has only the methods that Gloo calls."""

    def __init__(self, place):
        super().__init__()
        self.place = place

    def path(self, key):
        return Path(f"{self.place}.{key.encode().hex()}")

    def set(self, key, value):
        draft = Path(f"{self.place}.draft{os.getpid()}")
        draft.write_bytes(value)
        draft.rename(self.path(key))

    def get(self, key):
        self.wait([key])
        return self.path(key).read_bytes()

    def wait(self, keys, timeout=None):
        wait_for(lambda: all(self.path(key).exists() for key in keys))


def basic_store(rank, ranks, place, name):
    store = BasicStore(place)
    # Gloo would read the addresses of the first group in the second.
    for _ in range(1 if ON_GLOO else 2):
        dist.init_process_group(select(name), store=store, rank=rank, world_size=ranks)
        check_backend(dist.group.WORLD)
        assert total(1) == total(1, dist.new_group()) == ranks
        stop()


@both_names
def test_a_store_needs_only_set_get_and_wait(tmp_path, name):
    run(3, tmp_path, basic_store, name)


def late_member(rank, ranks, place):
    start(rank, ranks, place, "gloo")
    for late in 0, ranks - 1:
        if rank == late:
            time.sleep(0.2)
            say(f"{place}{late}")
        dist.new_group()
        assert Path(f"{place}{late}.said").exists()
    stop()


def test_new_group_waits_for_its_members(tmp_path):
    run(4, tmp_path, late_member)


def other_members(rank, ranks, place):
    start(rank, ranks, place, "gloo")
    if rank == 2:
        wait_until(place)
    dist.new_group([0, 1])
    say(place)
    stop()


def test_new_group_waits_for_no_other_rank(tmp_path):
    run(3, tmp_path, other_members)


def missing_member(rank, ranks, place):
    start(rank, ranks, place, "gloo")
    if rank == 0:
        with pytest.raises(RuntimeError, match="(?i)timed out|timeout"):
            dist.new_group(timeout=timedelta(seconds=0.2))
    file_barrier(rank, range(ranks), place)
    assert total(1) == ranks
    stop()


def test_new_group_times_out_and_leaves_the_default_group_intact(tmp_path):
    run(2, tmp_path, missing_member)


def lazy_group(rank, ranks, place):
    os.environ["TORCH_GLOO_LAZY_INIT"] = "True"
    start(rank, ranks, place, "gloo")
    if rank == 1:
        wait_until(place)
    group = dist.new_group(timeout=LONG)
    say(place)
    assert total(1, group) == ranks
    stop()


def test_a_lazy_new_group_does_not_wait(tmp_path):
    run(2, tmp_path, lazy_group)


def with_variables(rank, ranks, place, variables):
    """Ranks must agree on HOCKET_SECURITY, so a job that starts shows what each one uses."""
    os.environ.update(variables[rank], HOCKET_HOST_KEY=f"host{rank}")
    try:
        start(rank, ranks, place, "gloo")
    except hocket.Error as error:
        return str(error)
    assert total(1) == total(1, dist.new_group()) == ranks
    assert os.environ.get("HOCKET_SECURITY") == variables[rank].get("HOCKET_SECURITY")
    stop()


@hocket_only
def test_tls_means_private(tmp_path):
    assert run(2, tmp_path, with_variables, [TLS, {"HOCKET_SECURITY": "private"}]) == [None] * 2


@hocket_only
def test_a_rank_without_tls_is_refused(tmp_path):
    with_tls, without = run(2, tmp_path, with_variables, [TLS, {}])
    assert "TCP_TLS means HOCKET_SECURITY=private" in with_tls and without


def with_a_misspelled_transport(rank, ranks, place):
    with pytest.warns(UserWarning, match="ignores GLOO_DEVICE_TRANSPORT=TLS"):
        return with_variables(rank, ranks, place, [{"GLOO_DEVICE_TRANSPORT": "TLS"}])


@hocket_only
def test_an_unknown_transport_causes_a_warning(tmp_path):
    assert run(1, tmp_path, with_a_misspelled_transport) == [None]


@hocket_only
def test_tls_contradicts_a_weaker_setting(tmp_path):
    (error,) = run(1, tmp_path, with_variables, [{**TLS, "HOCKET_SECURITY": "secret"}])
    assert "rank 0" in error and "set HOCKET_SECURITY=private" in error


def tls_in_a_subgroup(rank, ranks, place):
    os.environ["HOCKET_SECURITY"] = "off"
    start(rank, ranks, place, "gloo")
    os.environ.update(TLS)
    with pytest.raises(hocket.Invalid, match="off has none: set HOCKET_SECURITY=private"):
        dist.new_group()
    stop()


@hocket_only
def test_tls_is_refused_on_unencrypted_connections(tmp_path):
    run(2, tmp_path, tls_in_a_subgroup)
