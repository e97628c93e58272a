# SPDX-License-Identifier: Apache-2.0
"""What mpi4py cannot be the oracle for: errors, Ctrl-C, threads, copies, leaks and types."""

import array
import ast
import contextlib
import ctypes
import gc
import inspect
import itertools
import os
import re
import subprocess
import sys
import threading
import tracemalloc
from pathlib import Path

import numpy as np
import pytest
from numpy.lib.stride_tricks import as_strided
from ranks import LIMIT_S, ctrl_c, run, say, wait_for, wait_until, when_blocked

import hocket
from hocket import _stats

X, MASKED, POINTERS = np.ones(4), np.ma.array([1.0, 2.0], mask=[0, 1]), np.array([None, 1])
RECORDS = np.zeros(1, "i4,O")
REPEATED, WINDOWS = as_strided(X, (4,), (0,)), as_strided(X, (2, 2), (8, 8))
FRAME = type("DataFrame", (), {"to_numpy": None})()
WRONG_CALLS = {
    "all_reduce: array is a masked array": lambda c: c.all_reduce(MASKED),
    "all_gather: out is a masked array": lambda c: c.all_gather(1.0, out=MASKED),
    "gather_v: array is a masked array": lambda c: c.gather_v(MASKED),
    "broadcast: array holds references": lambda c: c.broadcast(POINTERS),
    "send: array holds references": lambda c: c.send(memoryview(POINTERS), 0),
    "all_gather: array holds references": lambda c: c.all_gather(RECORDS),
    "all_reduce: the elements of array are none": lambda c: c.all_reduce(X.astype(">f8")),
    "all_reduce: array is an integer of more": lambda c: c.all_reduce(2**63),
    "all_reduce: op 'mean' is none": lambda c: c.all_reduce(X, "mean"),
    "all_reduce: op array.* as out=": lambda c: c.all_reduce(X[:1], X[1:2]),
    "all_reduce: timeout is 'soon'": lambda c: c.all_reduce(X, timeout="soon"),
    "all_reduce: wire is 8": lambda c: c.all_reduce(X, wire=8),
    "all_reduce: out: float is not writable": lambda c: c.all_reduce(1.0, out=2.0),
    "all_to_all: out .* same dtype": lambda c: c.all_to_all(X.view("m8[s]"), out=X.view("m8[D]")),
    "all_to_all: array has 3 rows.*_v": lambda c: c.all_to_all(X[:3]),
    "all_to_all: array has no first axis": lambda c: c.all_to_all(np.array(1.0)),
    "all_reduce: out has strides that overlap": lambda c: c.all_reduce(X, out=REPEATED),
    "recv: array has strides that overlap": lambda c: c.recv(WINDOWS),
    "all_reduce: array and out overlap.*copy": lambda c: c.all_reduce(X[:3], out=X[1:]),
    "all_gather: array: DataFrame .*to_numpy": lambda c: c.all_gather(FRAME),
    "send: peer is None, which only sendrecv": lambda c: c.send(X, None),
    "all_gather_v: array has no first axis": lambda c: c.all_gather_v(1.0),
    "all_to_all_v: arrays is no list of 2": lambda c: c.all_to_all_v([X]),
    "all_to_all_v: an entry of arrays: str is no": lambda c: c.all_to_all_v([X, "x"]),
    r"all_to_all_v: arrays.0. is f64.n., but .* i64": lambda c: c.all_to_all_v([X, X.view("i8")]),
    "scatter_v: .*arrays: NoneType is no array": lambda c: c.scatter_v(None),
    "scatter_object: .*objects is no list of 2": lambda c: c.scatter_object(None),
    "gather_object: root 2 is not a rank": lambda c: c.gather_object(0, 2),
    "send_object: an argument .* tag is": lambda c: c.send_object(0, 0, 2**31),
    "sendrecv: source 2 is not a rank": lambda c: c.sendrecv(X, 0, 2),
}


def wrong_arguments(rank, _ranks, _place):
    with hocket.init() as comm:
        for text, call in WRONG_CALLS.items():
            with pytest.raises(hocket.Invalid, match=f"rank {rank}: {text}"):
                call(comm)
        for arguments, keywords in [
            ((), {}),
            ((X, 0, 0), {}),
            ((X,), {"array": X}),
            ((X,), {"x": 0}),
        ]:
            with pytest.raises(TypeError, match="all_reduce"):
                comm.all_reduce(*arguments, **keywords)
        with pytest.raises(TypeError, match="pickle"):
            comm.all_gather_object(threading.Lock())
        with pytest.raises(hocket.Invalid, match=r"works\[0\] is no Work"):
            hocket.wait_any([X])
        assert comm.all_reduce(**{"".join(["arr", "ay"]): 1}) == 2  # a name that is not interned


class Unloadable:
    def __reduce__(self):
        return int, ("x" * 1000,)


def failed_unpickling(rank, _ranks, _place):
    with hocket.init() as comm:
        with pytest.raises(ValueError, match="invalid literal"):
            comm.all_gather_object(Unloadable())
        assert comm.all_gather_object(rank) == [0, 1]


def unequal_lengths(rank, _ranks, _place):
    with hocket.init() as comm:
        with pytest.raises(hocket.Mismatch, match="use all_gather_v"):
            comm.all_gather(np.zeros(450 - rank))


def unequal_rows(rank, _ranks, _place):
    with hocket.init() as comm, pytest.raises(hocket.Mismatch):
        comm.all_gather_v(np.zeros((3, 2 + rank)))


def array_for_an_object(rank, _ranks, _place):
    with hocket.init() as comm:
        comm.send(X, rank, async_op=True)
        with pytest.raises(hocket.Invalid, match="has sent no object"):
            comm.recv_object()


class Interface:
    def __init__(self, x):
        self.x, self.__array_interface__ = x, x.__array_interface__


class DLPack:
    def __init__(self, x):
        self.__dlpack__ = x.__dlpack__


def other_arrays(rank, _ranks, _place):
    with hocket.init() as comm:
        x = np.arange(12.0).reshape(3, 4)
        for kind in memoryview, Interface, DLPack:
            out = np.zeros((4, 6))
            comm.all_reduce(kind(x.T), out=kind(out[:, ::2]))
            assert (out[:, ::2] == 2 * x.T).all() and not out[:, 1::2].any()
        assert comm.all_gather_v(b"ab"[rank:]) == b"abb"
        assert comm.scatter_v(array.array("h", [1, 2, 3])) == array.array("h", [[1, 2], [3]][rank])
        assert comm.all_to_all_v([b"", b"x" * (rank + 1)]) == [[b"", b""], [b"x", b"xx"]][rank]


def transposed_arrays(*_):
    """The lengths leave every remainder of the tiles and of the squares in them."""
    lengths = 1, 3, 4, 32, 33, 34, 35, 128, 261
    with hocket.init() as comm:
        for rows, columns, kind in itertools.product(lengths, lengths, ["i2", "i4", "i8"]):
            x = np.arange(2 * rows * columns).astype(kind).reshape(2, rows, columns)
            memory = np.zeros((2, rows + 1, columns + 1), kind)
            comm.all_reduce(x[:, ::-1].swapaxes(1, 2), out=memory[:, :-1, :-1].swapaxes(1, 2))
            assert (memory == np.pad(x[:, ::-1], [(0, 0), (0, 1), (0, 1)])).all()


def large_arrays_in_objects(rank, _ranks, _place):
    x = np.ones((1000, 1000), order="F")
    with hocket.init() as comm:
        tracemalloc.start()
        got = comm.broadcast_object({"x": x})["x"]
        assert tracemalloc.get_traced_memory()[1] < 1.1 * x.nbytes  # the result
        assert (got == x).all() and got.flags.writeable and got.flags.aligned


def threads_that_receive_objects(rank, _ranks, _place):
    with hocket.init() as comm:
        got = []

        def work(first):
            for k in range(first, first + 20):
                if rank:
                    comm.send_object((k, np.full(2000 + k, k)), 0)
                else:
                    got.append(comm.recv_object())

        threads = [threading.Thread(target=work, args=(20 * i,)) for i in range(3)]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads]
        assert rank or sorted(k for k, x in got if (x == k).all()) == list(range(60))


def threads_that_share_a_work(*_):
    with hocket.init() as comm:
        work, got = comm.recv(np.zeros(4), async_op=True), []
        waits = [work.wait, work.wait, lambda: hocket.wait_any([work])]
        threads = [threading.Thread(target=lambda w=w: got.append(w())) for w in waits]
        [thread.start() for thread in threads]
        wait_for(lambda: work.waiter)
        for wait in work.wait, lambda seconds: hocket.wait_any([work], seconds):
            with pytest.raises(hocket.WaitExpired):
                wait(0.01)
        assert not work.test() and work.source is None
        comm.send(X, 0)
        [thread.join(LIMIT_S) for thread in threads]
        assert len(got) == 3 and work.source == 0 and (work.wait() == 1).all()


def destroyed_during_calls(*_):
    comm, errors = hocket.init(), []

    class Destroys:
        @property
        def __array_interface__(self):
            comm.destroy(0.0)
            return X.__array_interface__

    def catch(call):
        with pytest.raises(hocket.Aborted) as error:
            call()
        errors.append(error)

    work = comm.recv(np.zeros(8)[::2], async_op=True)
    calls = [comm.recv_object, lambda: hocket.wait_any([work])]
    threads = [threading.Thread(target=catch, args=(call,)) for call in calls]
    [thread.start() for thread in threads]
    wait_for(lambda: sum(bool(call.waiter) for call in comm._handle.pending_calls()) == 2)
    with pytest.raises(hocket.Invalid, match="destroyed"):
        comm.all_reduce(Destroys(), out=np.zeros(4))
    [thread.join(LIMIT_S) for thread in threads]
    catch(work.wait)
    assert len(errors) == 3
    with pytest.raises(hocket.Invalid, match="destroyed"):
        comm.stats()


def interrupted_waits(*_):
    with hocket.init() as comm:
        out = np.zeros(8)
        work = comm.recv(out[::2], async_op=True)
        for wait in hocket.wait_any, hocket.wait_all:
            when_blocked(lambda: work.waiter, ctrl_c)
            with pytest.raises(KeyboardInterrupt):
                wait([work])
        comm.send(X, 0)
        assert hocket.wait_any([work]) == 0 and out.tolist() == [1, 0] * 4


def interrupted_between_steps(rank, _ranks, place):
    with hocket.init() as comm:
        if rank == 0:
            when_blocked(comm._handle.pending_calls, ctrl_c)
            with pytest.raises(KeyboardInterrupt):
                comm.all_gather_v(X)
            say(place)
        wait_until(place)
        with pytest.raises(hocket.Aborted):
            comm.all_gather_v(X)


def unfinished_wait_all(*_):
    with hocket.init() as comm:
        works = [comm.recv(np.zeros(4), 0, tag, async_op=True) for tag in range(2)]
        comm.send(X, 0)
        with pytest.raises(hocket.WaitExpired):
            hocket.wait_all(works, 0.01)
        assert hocket.wait_any(works, 0) == 0
        works[0] = comm.barrier(async_op=True)
        wait_for(works[0].test)
        comm.abort()
        with pytest.raises(hocket.Aborted):
            hocket.wait_all(works)
        assert hocket.wait_any(works) == 0
        with pytest.raises(hocket.Invalid, match=r"wait_all: works\[0\] is no Work"):
            hocket.wait_all([None])


def results(*_):
    with hocket.init() as comm:
        good, bad = (comm.recv(np.zeros(4), 0, tag, async_op=True) for tag in range(2))
        assert isinstance(good, hocket.Work) and not isinstance(X, hocket.Work)
        with pytest.raises(hocket.Invalid, match=r"rank 0: Work.result: .* call wait\(\)"):
            _ = good.result
        comm.send(X, 0)
        assert good.wait() is good.result
        comm.abort()
        wait_for(bad.test)
        with pytest.raises(hocket.Aborted):
            _ = bad.result


UNLIKE = [("M8[s]", "M8[ns]"), ("U1", "U2"), ("f4,i4", "i4,f4"), (">f8", ">i8"), ("S8", "u1")]


def unlike_dtypes(rank, _ranks, _place):
    """The arrays have the same size in bytes. Only a receiver is sure to notice."""
    calls = [
        lambda c, x: c.all_gather(x),
        lambda c, x: c.all_to_all(x),
        lambda c, x: c.broadcast(x, 1),
        lambda c, x: c.gather(x),
        lambda c, x: c.scatter(np.concatenate([x, x], dtype=x.dtype), 1, out=x),
        lambda c, x: c.all_gather_v(x),
        lambda c, x: c.gather_v(x),
        lambda c, x: c.scatter_v([x, x], 1, out=x.copy()),
        lambda c, x: c.all_to_all_v([x, x]),
        lambda c, x: c.send(x, 0) if rank else c.recv(x),
        lambda c, x: c.send(x, 0) if rank else hocket.wait_all([c.recv(x, async_op=True)]),
        lambda c, x: c.sendrecv(x, *[(None, 1), (0, None)][rank]),
    ]
    with hocket.init() as world:
        for pair, call in itertools.product(UNLIKE, calls):
            x = np.zeros(16, "u1").view(pair[rank])
            with world.dup() as comm:
                if rank:
                    with contextlib.suppress(hocket.Mismatch, hocket.Aborted):
                        call(comm, x)
                else:
                    with pytest.raises(hocket.Mismatch, match="use the same dtype") as error:
                        call(comm, x)
                    assert str(x.dtype) in str(error.value) and "rank 1" in str(error.value)
                world.barrier()


def like_dtypes(rank, _ranks, _place):
    with hocket.init() as comm:
        x = np.arange(8).view("i4,f4")
        for a in x, x[::2], x[:0], x.view(np.recarray) if rank else x:
            assert (comm.sendrecv(a, 1 - rank) == a).all() and (comm.all_gather(a) == a).all()
        assert comm.sendrecv(memoryview(x), 1 - rank) == x.tobytes()
        assert comm.all_reduce(np.ones([(2, 3), (3, 2)][rank])).sum() == 12


def unlike_rows(rank, _ranks, _place):
    cases = {
        ("f64[n, 2, 3]", "f64[n, 3, 2]"): (np.ones((1, 2, 3)), np.ones((1, 3, 2))),
        ("complex128[n]", "f64[n]"): (np.ones(1, "c16"), np.ones(2)),
    }
    with hocket.init() as comm:
        for (texts, pair), is_list in itertools.product(cases.items(), (False, True)):
            text = f"passes {texts[rank]}, but rank {1 - rank} passes {texts[1 - rank]}"
            with pytest.raises(hocket.Mismatch, match=re.escape(text)):
                comm.all_to_all_v([pair[rank]] * 2) if is_list else comm.all_gather_v(pair[rank])


def wrong_on_one_rank(rank, _ranks, _place):
    lock, big = threading.Lock(), np.ones(2000)
    obj, x = (lock, MASKED) if rank == 1 else (big, X)
    with hocket.init() as comm:
        for error, call, notified in [
            (TypeError, lambda: comm.all_gather_object(obj), (0, 2)),
            (TypeError, lambda: comm.gather_object(obj), (0,)),
            (TypeError, lambda: comm.broadcast_object(obj, 1), (0, 2)),
            (TypeError, lambda: comm.scatter_object([big, big, lock], 1), (0, 2)),
            (hocket.Invalid, lambda: comm.scatter_object([big], 1), (0, 2)),
            (hocket.Invalid, lambda: comm.scatter_v([X], 1), (0, 2)),
            (hocket.Invalid, lambda: comm.scatter_v([X, X, x], 1), (0, 2)),
            (hocket.Invalid, lambda: comm.all_gather_v(x), (0, 2)),
            (hocket.Invalid, lambda: comm.all_to_all_v([X] * (3 - rank % 2)), (0, 2)),
        ]:
            if rank == 1:
                with pytest.raises(error, match="pickle|no list|masked"):
                    call()
            elif rank in notified:
                with pytest.raises(hocket.Invalid, match="rank 1 could not send its argument"):
                    call()
            else:
                call()
            assert comm.all_gather_object(rank) == [0, 1, 2]
        with pytest.raises((hocket.Invalid, hocket.Aborted)):
            comm.gather_v(x), comm.barrier()


def two_views(rank, _ranks, _place):
    with hocket.init() as comm:
        x = np.full(2, rank)
        assert comm.all_to_all(x[:], out=x[:]).tolist() == [0, 1]
        x = np.arange(1e6)
        assert (comm.sendrecv(x[:-1000], 1 - rank, out=x[1000:]) == np.arange(999000)).all()


def leaks(rank, _ranks, _place):
    x, big, peer = np.ones(4), np.ones(2000), 1 - rank
    view, text = memoryview(bytearray(8)), "x" * 300

    def calls(comm):
        for a in x, x[::-1], view, np.float32(1), 1000.5, 1j:
            hocket.wait_all([comm.all_reduce(a, async_op=True), comm.all_gather(a, async_op=True)])
            comm.reduce(a), comm.gather(a), comm.scan(a), comm.exscan(a), comm.broadcast(a)
            hocket.wait_any([comm.sendrecv(a, peer, async_op=True)])
        comm.all_reduce(Interface(x), "max", out=DLPack(x), timeout=60.5)
        comm.reduce_scatter(x), comm.all_to_all(x, out=x), comm.scatter(x, out=x[:2].copy())
        for a in x, view:
            comm.all_gather_v(a), comm.gather_v(a), comm.scatter_v(a), comm.all_to_all_v([a, a])
        for obj in None, text, [x, big]:
            comm.broadcast_object(obj), comm.all_gather_object(obj), comm.gather_object(obj)
            comm.scatter_object([obj, obj]), comm.send_object(obj, peer, async_op=True)
            comm.recv_object(return_source=True)
        for call in WRONG_CALLS.values():
            try:
                call(comm)
            except hocket.Invalid:
                comm.barrier()

    def measure():
        with world.dup() as comm:
            for _ in range(rounds):
                calls(comm)
        gc.collect()
        # The attribute cache keeps the names by which the library calls Python.
        getattr(sys, "_clear_internal_caches", sys._clear_type_cache)()
        watched = [x, big, view, text, X, x.dtype, None, True, False, hocket.Invalid]
        return np.array([sys.getallocatedblocks(), *map(sys.getrefcount, watched)])

    rounds = 40
    with hocket.init() as world:
        *_, before, after = [measure() for _ in range(3)]
        assert (abs(after - before) < rounds / 2).all(), after - before


def statistics(rank, _ranks, _place):
    with hocket.init(transport="tcp") as comm:
        before = comm.stats()
        comm.sendrecv(np.zeros(1000), 1 - rank)
        comm.barrier()
        after = comm.stats()
        assert after.operations > before.operations and after.links[1].transport == "tcp"
        assert after.links[1].bytes_sent - before.links[1].bytes_sent >= 8000


def bound_to_one_cpu(rank, _ranks, _place, cpus):
    os.sched_setaffinity(0, [cpus[rank]])
    with hocket.init() as comm:
        return comm._handle.spins


@pytest.mark.parametrize(
    "body, ranks",
    [
        (wrong_arguments, 2),
        (failed_unpickling, 2),
        (unequal_lengths, 2),
        (unequal_rows, 2),
        (array_for_an_object, 1),
        (other_arrays, 2),
        (transposed_arrays, 1),
        (large_arrays_in_objects, 2),
        (threads_that_receive_objects, 2),
        (threads_that_share_a_work, 1),
        (destroyed_during_calls, 1),
        (interrupted_waits, 1),
        (interrupted_between_steps, 2),
        (unfinished_wait_all, 1),
        (results, 1),
        (unlike_dtypes, 2),
        (like_dtypes, 2),
        (unlike_rows, 2),
        (wrong_on_one_rank, 3),
        (two_views, 2),
        (leaks, 2),
        (statistics, 2),
    ],
)
def test(body, ranks, tmp_path):
    run(ranks, tmp_path, body)


@pytest.mark.skipif("FAKE_CPUS" in os.environ, reason="it hides the affinity")
@pytest.mark.parametrize("second", [0, -1])
def test_bound_ranks_are_oversubscribed_only_on_the_same_cpu(tmp_path, second):
    cpus = sorted(os.sched_getaffinity(0))
    spins = run(2, tmp_path, bound_to_one_cpu, [cpus[0], cpus[second]])
    assert spins == [cpus[0] != cpus[second]] * 2


def declarations(*_):
    """The stub, the declarations and the library have the same parameters."""
    early = hocket.Comm.all_reduce
    stub = ast.parse(Path(hocket.__file__).with_name("_comm.pyi").read_text())
    (methods,) = [node.body for node in stub.body if getattr(node, "name", "") == "Comm"]
    with hocket.init() as comm:
        assert early(comm, 5) == 5 and isinstance(comm.barrier(async_op=True), hocket.Work)
        typed = {}
        for node in methods:
            if isinstance(node, ast.FunctionDef) and not node.name.startswith("_"):
                names = {each.arg for each in ast.walk(node.args) if isinstance(each, ast.arg)}
                typed.setdefault(node.name, set()).update(names - {"self"})
        assert set(typed) == {name for name in vars(hocket.Comm) if not name.startswith("_")}
        for name, names in typed.items():
            method = getattr(comm, name)
            assert set(inspect.signature(method).parameters) == names and method.__doc__, name
            if inspect.isbuiltin(method):
                with pytest.raises(TypeError, match="argument 'last'"):
                    method(**dict.fromkeys(names), last=None)


def test_declarations(tmp_path):
    run(1, tmp_path, declarations)


def test_layout_of_the_statistics(tmp_path):
    """Each field gets the number of its position, in C."""
    names = [name for name in hocket.Stats._fields if name != "links"]
    names += [f"links[{i}].{name}" for i in (0, 1) for name in hocket.LinkStats._fields[1:]]
    fields = ", ".join(f".{name} = {i + 1}" for i, name in enumerate(names))
    source, library = tmp_path / "stats.c", tmp_path / "stats.so"
    source.write_text(f"#include <hocket/hocket.h>\nhk_stats_t stats = {{{fields}}};\n")
    include = Path(__file__).parents[2] / "include"
    subprocess.run(["cc", "-shared", "-fPIC", "-I", include, source, "-o", library], check=True)
    record = (ctypes.c_char * _stats.LAYOUT.size).in_dll(ctypes.CDLL(str(library)), "stats")
    stats = _stats.parse(record.raw)
    found = [*stats[:2], *stats[3:], *stats.links[0][1:], *stats.links[1][1:]]
    assert found == list(range(1, len(names) + 1))
