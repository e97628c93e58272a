# SPDX-License-Identifier: Apache-2.0
"""An operation keeps its buffers alive, and never writes to an immutable one."""

import ctypes
import gc
import threading
import time
import weakref

import numpy as np
import pytest
from ranks import run, say, wait_until

import hocket
from hocket._library import Options
from hocket._request import Request
from hocket._tables import CODES


class Temporary:
    """Exports a new buffer object each time, as a Pillow image does."""

    def __init__(self, value):
        self.value = value

    @property
    def __array_interface__(self):
        data = bytearray(np.array([-1.0, self.value]))
        return {"data": data, "offset": 8, "shape": (), "typestr": "<f8", "version": 3}


class DLPackOnly:
    def __init__(self, array, **options):
        self.__dlpack__ = lambda **asked: array.__dlpack__(**asked, **options)


class Unversioned:
    def __init__(self, array):
        self.__dlpack__ = lambda: array.__dlpack__(stream=None)


class JaxArray(Unversioned):
    __module__ = "jaxlib._jax"


def send_temporaries(rank, _ranks, place):
    with hocket.init() as comm:
        if rank:
            wait_until(place)
        works = [
            comm.all_gather(kind(10 * k + rank), out=np.empty(2), async_op=True)
            for k, kind in enumerate([np.float64, Temporary] * 6)
        ]
        say(place)
        assert [w.wait().tolist() for w in works] == [[10 * k, 10 * k + 1] for k in range(12)]


def test_temporaries_live_until_they_are_sent(tmp_path):
    run(2, tmp_path, send_temporaries)


def write_to_immutable_arrays(*_):
    frozen = np.ones(1)
    frozen.flags.writeable = False
    arrays = [frozen, np.float64(1), Temporary(1), memoryview(frozen), DLPackOnly(frozen)]
    arrays += [DLPackOnly(np.ones(1), copy=True), JaxArray(np.ones(1))]
    with hocket.init() as comm:
        calls = [comm.all_reduce, comm.all_gather, comm.reduce_scatter, comm.all_to_all]
        for x in [*arrays, b"text"]:
            for call in [*calls, comm.reduce, comm.gather, comm.scatter]:
                for source in (x, np.ones(1)):
                    with pytest.raises(hocket.Invalid, match="read-only"):
                        call(source, out=x)
            with pytest.raises(hocket.Invalid, match="read-only"):
                comm.recv(x, async_op=True)
        for x in arrays:
            for kind in (DLPackOnly, Unversioned):
                out = np.zeros(1)
                comm.all_reduce(x, out=kind(out))
                assert out[0] == 1


def test_immutable_arrays_are_inputs_only(tmp_path):
    run(1, tmp_path, write_to_immutable_arrays)


def send_and_drop(comm, peer, tag=0):
    x = np.full(64, 7.0)
    comm.send(x, peer, tag, async_op=True)
    return weakref.ref(x)


def submit_and_drop(comm, peer, tag=0):
    """As the torch backend sends."""
    handle, x, options = comm._handle, np.full(64, 7.0), Options(ctypes.sizeof(Options), tag=tag)
    arguments = x.ctypes.data, 64, CODES["f64"], peer
    handle.submit(handle.lib.hold.hk_send, *arguments, options=ctypes.addressof(options), keep=x)
    return weakref.ref(x)


def submit_barrier(comm):
    comm._handle.submit(comm._handle.lib.hold.hk_barrier)


def post_during_a_poll(*_):
    poll, sent = Request.poll, []

    def poll_then_switch_threads(request):
        Request.poll = poll
        done = poll(request)
        thread = threading.Thread(target=lambda: sent.append(submit_and_drop(comm, 0)))
        thread.start()
        thread.join()
        return done

    with hocket.init() as comm:
        submit_barrier(comm)
        Request.poll = poll_then_switch_threads
        sent.append(submit_and_drop(comm, 0))
        assert [x() is not None for x in sent] == [True, True]
        for _ in sent:
            assert (comm.recv(np.zeros(64), async_op=True).wait() == 7).all()


def test_a_dropped_work_survives_another_thread(tmp_path):
    run(1, tmp_path, post_during_a_poll)


def drop_the_communicator(rank, _ranks, _place):
    with hocket.init() as comm:
        other = comm.dup()
        if rank == 0:
            sent = send_and_drop(other, 1)
            del other
            gc.collect()
            assert sent() is not None
        comm.barrier()
        if rank == 1:
            assert (other.recv(np.zeros(64), async_op=True).wait() == 7).all()
        comm.barrier()


def test_a_dropped_communicator_keeps_its_buffers(tmp_path):
    run(2, tmp_path, drop_the_communicator)


def send_beside_a_standing_request(*_):
    with hocket.init() as comm:
        submit_and_drop(comm, 0, tag=1)
        sent = submit_and_drop(comm, 0)
        comm.recv(np.zeros(64))
        for _ in range(100):
            time.sleep(0.002)
            submit_barrier(comm)
            if sent() is None:
                break
        assert sent() is None
        comm.recv(np.zeros(64), tag=1)


def test_a_standing_request_keeps_no_later_buffer(tmp_path):
    run(1, tmp_path, send_beside_a_standing_request)


def post_many(_rank, _ranks, _place, send, barrier):
    poll, polled, count = Request.poll, [], 600
    Request.poll = lambda request: polled.append(None) or poll(request)
    with hocket.init() as comm:
        for _ in range(count):
            send(comm, 0)
        assert len(polled) <= count
        sent = send(comm, 0, tag=1)
        comm.recv(np.zeros(64), tag=1)
        for _ in range(2 * count):
            barrier(comm)
        assert sent() is None
        for _ in range(count):
            assert (comm.recv(np.zeros(64), async_op=True).wait() == 7).all()


@pytest.mark.parametrize(
    "calls",
    [(send_and_drop, lambda comm: comm.barrier(async_op=True)), (submit_and_drop, submit_barrier)],
    ids=["work", "request"],
)
def test_posting_polls_few_requests_and_releases_finished_ones(tmp_path, calls):
    run(1, tmp_path, post_many, *calls)
