# SPDX-License-Identifier: Apache-2.0
"""The caching allocator of HOCKET_OPTIMIZE, on programs that a cache could harm."""

import os
import random
import resource
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

torch = pytest.importorskip("torch")

from contract import run  # noqa: E402
from ranks import start, stop  # noqa: E402

import hocket.torch  # noqa: E402

MIB = 1 << 20


def in_process(test):
    def body(_rank, _ranks, place):
        hocket.torch.optimize("allocator")
        assert hocket.torch.optimization._switch.installed == {"allocator"}
        test(place)

    def wrapper(tmp_path):
        run(1, tmp_path, body)

    return wrapper


def filled(size, value=1):
    return torch.full((size,), value, dtype=torch.uint8)


def mapped():
    return int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()


def fill_cache(size=100 * MIB):
    before = mapped()
    for _ in range(3):
        filled(size)
    assert mapped() > before + 0.9 * size
    return before


@in_process
def test_only_repeated_memory_is_kept_and_only_during_the_job(place):
    before = mapped()
    filled(100 * MIB)
    assert mapped() < before + 12 * MIB
    fill_cache()
    filled(100 * MIB, 7)
    assert torch.empty(90 * MIB, dtype=torch.uint8).min() == 7  # new pages would be zero
    start(0, 1, place)
    stop()
    assert torch.empty(90 * MIB, dtype=torch.uint8).max() == 0


@pytest.mark.unsanitized
@in_process
def test_fragmentation_is_bounded(_):
    chance, before, kept, peak = random.Random(0), mapped(), [], 0
    for step in range(1000):
        batch = []
        for _ in range(4):
            batch.append(torch.empty(chance.randint(1, 5 + step // 20) * 250_000))
            kept += [torch.empty(20_000)] * (chance.random() < 0.1)
        peak = max(peak, sum(t.nbytes for t in batch + kept))
        assert mapped() - before < 1.17 * peak + 6 * MIB


@in_process
def test_a_larger_tensor_takes_over_the_cached_pages(_):
    before = fill_cache()
    assert torch.empty(150 * MIB, dtype=torch.uint8)[MIB : 90 * MIB].min() == 1
    assert mapped() < before + 160 * MIB


@in_process
def test_pages_that_were_freed_while_registered_are_not_extended(place):
    start(0, 1, place)
    fill_cache()
    registered, handle = filled(100 * MIB), hocket.torch.training._memory.of(None, "a test")._handle
    assert not handle.lib.hold.hk_mem_register(handle.at, registered.data_ptr(), 100 * MIB)
    del registered
    front, back = filled(60 * MIB), filled(40 * MIB)
    del front
    filled(80 * MIB, 2)
    assert back.max() == 1


def allocate_in_threads(forks):
    shared, done = [], threading.Event()

    def churn(seed, rounds):
        chance = random.Random(seed)
        while (rounds := rounds - 1) > 0 or not done.is_set():
            value = chance.randrange(256)
            shared.append((filled(int(2 ** chance.uniform(14, 22)), value), value))
            if len(shared) > 30:
                tensor, value = shared.pop(chance.randrange(20))
                size = len(tensor)
                assert tensor.data_ptr() % 64 == 0
                assert tensor.resize_(2 * size)[:size].aminmax() == (value, value)

    # An operator's first call takes glibc's atexit lock, which a child could inherit while held.
    done.set()
    churn(0, 50)
    assert filled(MIB).untyped_storage()[0] == 1
    done.clear()
    with ThreadPoolExecutor(3) as pool:
        futures = [pool.submit(churn, seed, 300) for seed in range(3)]
        codes = []
        for value in range(forks):
            if not (pid := os.fork()):
                shared.clear()
                os._exit(filled(5 * MIB, value).untyped_storage()[MIB])
            codes.append(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        done.set()
    assert [future.result() for future in futures] and codes == list(range(forks))


@in_process
def test_threads_keep_their_data(_):
    allocate_in_threads(forks=0)


@pytest.mark.unsanitized  # ASan's own malloc can deadlock in the child of such a fork
@in_process
def test_a_fork_while_threads_allocate(_):
    allocate_in_threads(forks=8)


@in_process
def test_a_child_does_not_keep_the_cache(_):
    before = fill_cache()
    if not (pid := os.fork()):
        os._exit(mapped() > before + 20 * MIB)
    assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.unsanitized
@in_process
def test_many_tensors_leave_mappings_to_the_program(_):
    tensors = [torch.empty(64 << 10, dtype=torch.uint8) for _ in range(24_000)]
    del tensors[::2]
    assert len(Path("/proc/self/maps").read_text().splitlines()) < 8000
    fill_cache()


@pytest.mark.unsanitized
@in_process
def test_the_cache_is_released_before_memory_runs_out(_):
    before = mapped()
    for _ in range(3):
        [filled(10 * MIB) for _ in range(10)]
    assert mapped() > before + 90 * MIB
    resource.setrlimit(resource.RLIMIT_AS, (before + 180 * MIB, -1))
    assert filled(150 * MIB)[-1] == 1
    with pytest.raises(RuntimeError, match="DefaultCPUAllocator: can't allocate memory"):
        filled(400 * MIB)


def profiled_convolution():
    """oneDNN uses the allocator's raw interface."""
    torch.manual_seed(0)
    layer, x = torch.nn.Conv2d(16, 32, 3), torch.randn(8, 16, 32, 32)
    with torch.profiler.profile(profile_memory=True) as profile:
        layer(x).square().sum().backward()
    usage = {event.key: event.self_cpu_memory_usage for event in profile.key_averages()}
    assert usage["aten::pow"] > MIB
    return usage["aten::pow"], sum(usage.values()), layer.weight.grad.tolist()


def test_the_profiler_sees_the_same_memory(tmp_path):
    def body(*_):
        expected = profiled_convolution()
        hocket.torch.optimize("allocator")
        assert profiled_convolution() == expected

    run(1, tmp_path, body)
