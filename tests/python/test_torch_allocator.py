# SPDX-License-Identifier: Apache-2.0
"""The caching allocator of HOCKET_OPTIMIZE, on programs that a cache could harm."""

import os
import random
import re
import resource
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

torch = pytest.importorskip("torch")

from contract import run  # noqa: E402
from ranks import start, stop, wait_for  # noqa: E402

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


def resident():
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()


def is_cached(size):
    """New pages would be zero."""
    return bool(torch.empty(size, dtype=torch.uint8)[size // 2])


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


@in_process
def test_an_idle_process_releases_the_cache_and_ends_its_thread(_):
    threads = os.listdir("/proc/self/task")
    before = fill_cache()
    wait_for(lambda: mapped() < before + 12 * MIB)
    wait_for(lambda: os.listdir("/proc/self/task") == threads)


@in_process
def test_a_loop_keeps_only_what_it_uses(_):
    before = fill_cache(200 * MIB)
    wait_for(lambda: len(filled(20 * MIB)) and mapped() < before + 40 * MIB)
    filled(20 * MIB)
    assert is_cached(20 * MIB)


def slow_steps(size):
    """Afterwards the cache lasts for at least 6 s."""
    filled(size)
    time.sleep(3)
    for _ in range(3):
        filled(size)


@pytest.mark.full
@in_process
def test_a_slow_step_keeps_its_cache(_):
    slow_steps(100 * MIB)
    time.sleep(2)
    assert is_cached(100 * MIB)


@pytest.mark.full
@pytest.mark.unsanitized
@in_process
def test_the_cache_yields_to_other_memory(_):
    size, before = resident(), mapped()  # so that a sixth of the peak is much less
    slow_steps(size)
    other = b"1" * size
    wait_for(lambda: mapped() < before + 1.6 * len(other))
    assert mapped() > before + 1.1 * size  # if it had expired, nothing would be left


def kept_loss(x):
    return torch.nn.functional.mse_loss(x + 1, x)


def kept_buffer(x):
    """Its site also allocates a temporary tensor of the same size."""
    buffer = torch.empty(x.shape)
    buffer[:100] = torch.empty(x.shape).copy_(x)[:100]
    return buffer


@pytest.mark.slow(after=1)
@pytest.mark.unsanitized
@pytest.mark.parametrize("result, period", [(kept_loss, 1), (kept_loss, 2), (kept_buffer, 1)])
def test_barely_written_tensors_do_not_pin_cached_pages(tmp_path, result, period):
    def body(_):
        whole, kept = torch.ones(10 * MIB), []
        for step in range(20):
            x = whole[step * 5000 :]
            kept += [result(x)] * (step % period == 0)
            (x + 1) * (x + 2)
            if step == 3:
                before = resident()
        assert resident() < before + 90 * MIB
        faults = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
        x + 1  # has the same size, and still gets cached pages
        assert resource.getrusage(resource.RUSAGE_SELF).ru_minflt < faults + 1000

    in_process(body)(tmp_path)


@in_process
def test_outputs_that_are_written_later_use_the_cache(_):
    fill_cache()
    outputs = [torch.empty(20 * MIB, dtype=torch.uint8) for _ in range(4)]
    assert all(output[10 * MIB] for output in outputs)


@pytest.mark.parametrize("value", "01")
def test_huge_pages_follow_the_variable(tmp_path, monkeypatch, value):
    def body(_):
        filled(MIB)
        smaps, table = Path("/proc/self/smaps"), filled(20 * MIB)
        pattern = r"(?ms)^([0-9a-f]+)-([0-9a-f]+) .*?^VmFlags:(.*?)$"
        (flags,) = (
            flags
            for begin, end, flags in re.findall(pattern, smaps.read_text())
            if int(begin, 16) <= table.data_ptr() < int(end, 16)
        )
        assert ("hg" in flags.split()) == (value == "1")

    if not Path("/sys/kernel/mm/transparent_hugepage").exists():
        pytest.skip("the kernel has no transparent huge pages")
    monkeypatch.setenv("THP_MEM_ALLOC_ENABLE", value)
    in_process(body)(tmp_path)


@pytest.mark.unsanitized
@in_process
def test_fragmentation_is_bounded(_):
    chance, before, kept, peak = random.Random(0), mapped(), [], 0
    for step in range(1000):
        batch = []
        for _ in range(4):
            batch.append(torch.empty(chance.randint(1, 5 + step // 20) * 250_000))
            # If unwritten, these would go to malloc, whose heap the cache does not bound.
            kept += [torch.ones(20_000)] * (chance.random() < 0.1)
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
    for is_first in True, False:
        before = fill_cache()
        if not (pid := os.fork()):
            os._exit(mapped() > before + 20 * MIB)
        assert (mapped() < before + 20 * MIB) == is_first  # nor does the parent, once
        assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.full
@pytest.mark.unsanitized
@pytest.mark.parametrize("trains", [False, True])
def test_an_idle_child_keeps_its_cache_only_if_it_trains(tmp_path, trains):
    def body(_):
        if not (pid := os.fork()):
            if trains:
                torch.optim.SGD([torch.ones(1)]).step()
            slow_steps(100 * MIB)
            time.sleep(2)
            os._exit(is_cached(100 * MIB) != trains)
        assert os.waitpid(pid, 0)[1] == 0

    in_process(body)(tmp_path)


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
