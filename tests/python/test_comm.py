# SPDX-License-Identifier: Apache-2.0
"""hocket.Comm with NumPy arrays, buffers and DLPack, against NumPy on one rank."""

from __future__ import annotations

import array
import ctypes
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy as np
import pytest
from ranks import (
    LIMIT_S,
    ctrl_c,
    die,
    file_barrier,
    hocket_command,
    run,
    say,
    wait_until,
    when_blocked,
)

import hocket
from hocket import _arrays, _bootstrap, _library, _tables

DTYPES = [
    np.int8,
    np.uint8,
    np.int16,
    np.uint16,
    np.int32,
    np.uint32,
    np.int64,
    np.uint64,
    np.float16,
    np.float32,
    np.float64,
]


def test_the_file_of_an_id(tmp_path):
    """Only its user reads it, and a link that somebody has put beside it leads nowhere."""
    precious, path = tmp_path / "precious", tmp_path / "id"
    precious.write_bytes(b"precious")
    (tmp_path / f"id.{os.getpid()}").symlink_to(precious)
    store = _bootstrap._File(str(path))
    store.set("hocket/id", b"made")
    assert store.get("hocket/id") == b"made"
    assert precious.read_bytes() == b"precious"
    assert path.stat().st_mode & 0o077 == 0


def of_rank(rank, n, dtype):
    """Different for each rank and position, small enough for sums and products to be exact."""
    return ((np.arange(n) * 3 + rank * 5) % 4 + 1).astype(dtype)


def numbers(rank, ranks, place):
    with hocket.init() as comm:
        assert (comm.rank, comm.ranks) == (rank, ranks)
        reductions = {"sum": np.add, "prod": np.multiply, "min": np.minimum, "max": np.maximum}
        for dtype in DTYPES:
            for n in (1, 7, 1000):
                every = [of_rank(r, n, dtype) for r in range(ranks)]
                for name, f in reductions.items():
                    expected = f.reduce(every, dtype=dtype)
                    x = every[rank].copy()
                    y = comm.all_reduce(x, name)
                    assert (
                        y.dtype == dtype and (y == expected).all() and (x == every[rank]).all()
                    ), (dtype, n, name)
                    assert comm.all_reduce(x, name, out=x) is x and (x == expected).all()
                total = np.add.reduce([e.astype(np.float64) for e in every])
                mean = comm.all_reduce(every[rank], hocket.AVG)
                assert np.allclose(
                    mean,
                    np.trunc(total / ranks) if np.issubdtype(dtype, np.integer) else total / ranks,
                    rtol=1e-3,
                )
        for name, f in {
            "band": np.bitwise_and,
            "bor": np.bitwise_or,
            "bxor": np.bitwise_xor,
        }.items():
            assert (
                comm.all_reduce(of_rank(rank, 9, np.int32), name)
                == f.reduce([of_rank(r, 9, np.int32) for r in range(ranks)])
            ).all()
        with pytest.raises(hocket.Unsupported):
            comm.all_reduce(np.zeros(2, np.float32), "band")


def movement(rank, ranks, place):
    comm = hocket.init()
    for shape in ((3,), (2, 5)):
        every = np.stack(
            [
                np.arange(np.prod(shape), dtype=np.float32).reshape(shape) + 100 * r
                for r in range(ranks)
            ]
        )
        assert (comm.all_gather(every[rank]) == every).all()
        x = every[rank].copy()
        assert comm.broadcast(x, 1) is x and (x == every[1]).all()
        assert (comm.reduce(every[rank], 1) is None) == (rank != 1)
        whole = comm.gather(every[rank], 1)
        assert whole is None if rank != 1 else (whole == every).all()
        out = np.empty((1, *shape), np.float32)
        comm.scatter(every if rank == 0 else None, 0, out=out)
        assert (out[0] == every[rank]).all()
        blocks = np.stack([every[rank] + 1000 * q for q in range(ranks)])
        assert (comm.all_to_all(blocks) == every + 1000 * rank).all()
        part = comm.reduce_scatter(blocks)
        assert (part[0] == every.sum(0) + ranks * 1000 * rank).all()
    comm.barrier()
    comm.destroy()
    comm.destroy()
    with pytest.raises(hocket.Invalid, match="destroyed"):
        comm.barrier()


class OnGpu:
    """An array in a GPU's memory, as DLPack shows it (CuPy, torch) or, without a device, Numba."""

    def __init__(self, device=None):
        if device is None:
            self.__cuda_array_interface__ = {"shape": (3,), "typestr": "<f4", "data": (1 << 40, 0)}
        else:
            self.tensor = _arrays._Tensor(data=1 << 40, device=device, device_id=5, code=2, bits=32)
            self.__dlpack__ = self.capsule

    def capsule(self):
        new = ctypes.pythonapi.PyCapsule_New
        new.restype = ctypes.py_object
        new.argtypes = [ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p]
        return new(ctypes.addressof(self.tensor), b"dltensor", None)


def gpus(rank, ranks, place):
    comm = hocket.init()
    x = np.full(3, rank + 1.0, np.float32)
    places = {2: "GPU 5", 13: "GPU 5", 8: r"a device \(.* 8\)", None: "a GPU"}
    for device, place in places.items():
        there, text = OnGpu(device), f" is in the memory of {place}, .*copy it to host memory"
        with pytest.raises(hocket.Unsupported, match="all_reduce: array" + text):
            comm.all_reduce(there)
        with pytest.raises(hocket.Unsupported, match="all_gather: out" + text):
            comm.all_gather(x, out=there)
        with pytest.raises(hocket.Unsupported, match="send: array" + text):
            comm.send(there, 0)
    assert (comm.all_reduce(x) == ranks * (ranks + 1) / 2).all()
    comm.destroy()


def kinds(rank, ranks, place):
    comm = hocket.init()
    total = ranks * (ranks + 1) // 2
    assert comm.all_reduce(array.array("d", [rank + 1.0] * 3)) == array.array("d", [total] * 3)
    assert comm.all_reduce(bytearray([rank + 1] * 3)) == bytearray([total] * 3)
    assert (comm.all_reduce(np.full(2, (rank + 1) * (1 + 2j))) == total * (1 + 2j)).all()
    assert (comm.all_reduce(np.array([rank == 0, False])) == [True, False]).all()
    assert comm.all_reduce(np.zeros((0, 3))).shape == (0, 3)
    assert (comm.all_reduce(np.eye(4)[:, ::2]) == ranks * np.eye(4)[:, ::2]).all()
    with pytest.raises(hocket.Invalid, match="not writable"):
        comm.all_reduce(np.zeros(3), out=bytes(24))
    with pytest.raises(hocket.Invalid, match="out has 2 elements of f64, it needs 3 of f64"):
        comm.all_reduce(np.zeros(3), out=np.zeros(2))
    with pytest.raises(hocket.Invalid, match="is no array"):
        comm.all_reduce([1, 2])
    for root in (-1, ranks, 1 << 40):
        with pytest.raises(
            hocket.Invalid,
            match=f"rank {rank}: (broadcast: an argument|.*root {root} is not a rank)",
        ):
            comm.broadcast(np.zeros(3), root)
    for other in (["a"], np.array(["2026-01-01"], "M8[D]"), np.array([3], "m8[s]")):
        with pytest.raises(hocket.Invalid, match="none of i8"):
            comm.all_reduce(np.array(other))
    with pytest.raises(hocket.Invalid, match="references to objects"):
        comm.all_reduce(np.array([None, 1]))
    torch = pytest.importorskip("torch")
    for dtype in (torch.float32, torch.bfloat16, torch.int64):
        t = torch.full((2, 3), rank + 1, dtype=dtype)
        assert (comm.all_reduce(t) == total).all()
    comm.destroy()


def work(rank, ranks, place):
    comm = hocket.init()
    xs = [np.full(1 << k, float(rank + k)) for k in range(0, 18, 3)]
    works = [comm.all_reduce(x, out=x, async_op=True) for x in xs]
    for k, w in zip(range(0, 18, 3), reversed(works)):
        w.wait()
    for k, (x, w) in enumerate(zip(xs, works)):
        assert w.test() and w.wait() is x and (x == sum(r + 3 * k for r in range(ranks))).all()
    right, left = (rank + 1) % ranks, (rank - 1) % ranks
    got = np.zeros(5)
    sent = comm.send(np.full(5, float(rank)), right, tag=3, async_op=True)
    assert comm.recv(got, left, tag=3) == left and (got == left).all()
    sent.wait()
    if rank == 0:
        assert sorted(comm.recv(got[:1]) for _ in range(1, ranks)) == list(range(1, ranks))
    else:
        comm.send(np.array([float(rank)]), 0)
    late = comm.recv(got, left, tag=4, async_op=True)
    with pytest.raises(hocket.WaitExpired):
        late.wait(0.05)
    comm.barrier()
    comm.send(np.full(5, float(rank)), right, tag=4, async_op=True)
    late.wait()
    assert late.source == left and (got == left).all()
    comm.destroy()


def polled_during_a_wait(rank, ranks, place):
    """The copy to the output runs once, and poll() reports no completion before its end."""
    with hocket.init() as comm:
        copying, resume, copies = threading.Event(), threading.Event(), []

        def copy():
            copies.append(None)
            if not copying.is_set():
                copying.set()
                resume.wait(LIMIT_S)

        handle, x = comm._handle, np.zeros(1)
        arguments = x.ctypes.data, 1, _tables.CODES["f64"], 1 - rank
        pending = handle.submit(handle.lib.hold.hk_recv, *arguments, keep=x, post=copy)
        waiter = threading.Thread(target=pending.wait)
        waiter.start()
        comm.send(np.ones(1), 1 - rank)
        assert copying.wait(LIMIT_S)
        early = pending.poll()
        resume.set()
        waiter.join()
        assert (early, pending.poll(), len(copies)) == (False, True, 1)


def test_a_poll_does_not_overtake_a_waiting_thread(tmp_path):
    run(2, tmp_path, polled_during_a_wait)


def others(rank, ranks, place):
    comm = hocket.init()
    half = comm.split(rank % 2, -rank)
    assert half.ranks == len(range(rank % 2, ranks, 2)) and half.rank == (
        half.ranks - 1 - rank // 2
    )
    assert half.all_reduce(np.array([rank]))[0] == sum(range(rank % 2, ranks, 2))
    assert comm.split(0 if rank else -1) is None or rank
    with comm.dup() as twin:
        assert twin.all_reduce(np.array([1]))[0] == ranks
    if rank < 2:
        with comm.group([1, 0], tag=5) as pair:
            assert pair.rank == 1 - rank and pair.all_gather(np.array([rank])).tolist() == [
                [1],
                [0],
            ]
    comm.destroy()


def left_behind(rank, ranks, place):
    """The file has the id of a job that has ended.

    Rank 0 writes its own once another has read that.
    """
    path = place + ".file"
    if rank == 0:
        wait_until(place)
    else:
        create = _bootstrap.create
        _bootstrap.create = lambda *given: (say(place), create(*given))[1]
    comm = hocket.init(rank, ranks, path, init_timeout=20)
    assert comm.all_reduce(np.array([rank + 1])).tolist() == [ranks * (ranks + 1) // 2]
    comm.destroy()
    assert not Path(path).exists()


def mismatch(rank, ranks, place):
    comm = hocket.init(rank, ranks, place + ".file", timeout=20)
    with pytest.raises(
        hocket.Mismatch, match=r"all_reduce.*f32\[3\].*broadcast|broadcast.*all_reduce.*f32\[3\]"
    ) as e:
        comm.all_reduce(np.zeros(3, np.float32)) if rank else comm.broadcast(
            np.zeros(3, np.float32)
        )
        comm.barrier()  # a root may be done with its broadcast before anybody looks at it
    assert e.value.status == -21 and isinstance(e.value, hocket.Broken)
    with pytest.raises(hocket.Mismatch):
        comm.barrier()
    comm.destroy()


def aborted(rank, ranks, place):
    comm = hocket.init()
    file_barrier(rank, range(ranks), place)
    if rank == 0:
        when_blocked(comm._handle.pending_calls, comm.abort)
    begin = time.monotonic()
    with pytest.raises(hocket.Aborted):
        comm.recv(np.zeros(1), (rank + 1) % ranks)
    assert time.monotonic() - begin < LIMIT_S / 2
    comm.destroy()


def limits(rank, ranks, place):
    comm = hocket.init()
    file_barrier(rank, range(ranks), place)
    if rank == 0:
        with pytest.raises(hocket.Timeout) as e:
            comm.recv(np.zeros(1), 1, timeout=0.2)
        assert isinstance(e.value, TimeoutError) and "rank" in str(e.value)
    else:
        with pytest.raises(hocket.Broken):
            comm.recv(np.zeros(1), 0)
    comm.destroy()


def dead(rank, ranks, place):
    comm = hocket.init()
    comm.barrier()
    file_barrier(rank, range(ranks), place)
    if rank == 1:
        die()
    with pytest.raises(hocket.PeerLost, match="rank 1"):
        comm.all_reduce(np.zeros(10))
    comm.destroy()


def interrupted(rank, ranks, place):
    comm = hocket.init()
    x = np.full(1 << 22, float(rank))  # takes much longer than the barrier
    if rank == 0:
        when_blocked(comm._handle.pending_calls, ctrl_c)
        with pytest.raises(KeyboardInterrupt):
            comm.all_reduce(x, out=x)
        say(place)
        comm.barrier()  # the operation went on
        assert x[-1] == 1 and (x == 1).all()
    else:
        wait_until(place)
        work = comm.all_reduce(x, out=x, async_op=True)
        comm.barrier()
        work.wait()
    comm.destroy()


def forked(rank, ranks, place):
    comm = hocket.init()
    child = os.fork()
    if child == 0:
        try:
            comm.barrier()
        except hocket.Forked:
            os._exit(7)
        os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    comm.barrier()
    comm.destroy()


def destroyed_meanwhile(rank, ranks, place):
    """destroy() while another thread is inside a call, also where it has not yet come to the
    library: that call comes to its end before.
    """
    world = hocket.init()
    comm = world.dup()
    handle, run, x = comm._handle, comm._handle._run, np.full(4, rank)
    inside, go = threading.Event(), threading.Event()

    def held_up(frame):
        inside.set()
        assert go.wait(20)
        return run(frame)

    handle._run = held_up
    arguments = x.ctypes.data, x.ctypes.data, 4, _tables.CODES["i64"], hocket.SUM
    caller = threading.Thread(target=handle.call, args=(handle.lib.hold.hk_all_reduce, *arguments))
    caller.start()
    assert inside.wait(20)
    destroyer = threading.Thread(target=comm.destroy)
    destroyer.start()
    while handle.open:
        time.sleep(0.001)
    with pytest.raises(hocket.Invalid, match="destroyed"):
        comm.all_reduce(x)
    assert handle.at and destroyer.is_alive()
    go.set()
    for thread in (caller, destroyer):
        thread.join(20)
    assert not handle.at and (x == ranks * (ranks - 1) // 2).all()
    world.barrier()
    world.destroy()


def careless(rank, ranks, place):
    comm = hocket.init()
    comm.send(np.zeros(1), 1 - rank, async_op=True)  # nobody receives it, and nobody destroys
    comm.barrier()


@pytest.mark.parametrize(
    "body, ranks",
    [
        (numbers, 1),
        (numbers, 2),
        (numbers, 3),
        (movement, 2),
        (movement, 3),
        (kinds, 2),
        (work, 3),
        (gpus, 2),
        (others, 4),
        (mismatch, 2),
        (aborted, 2),
        (limits, 2),
        (interrupted, 2),
        (forked, 2),
        (destroyed_meanwhile, 1),
        (destroyed_meanwhile, 2),
        (careless, 2),
    ],
)
def test(body, ranks, tmp_path):
    run(ranks, tmp_path, body)


def test_tables_are_the_librarys():
    library = ctypes.CDLL(hocket._library.library().path)
    type_name = library["hk_dtype_name"]
    type_size = library["hk_dtype_size"]
    reduction_name = library["hk_redop_name"]
    type_name.restype = reduction_name.restype = ctypes.c_char_p
    type_size.restype, reduction_name.argtypes = ctypes.c_size_t, [ctypes.c_size_t]
    codes = range(len(_tables.DTYPES) + 1)  # one more: the library has no other
    assert [type_name(code).decode() for code in codes] == [*_tables.DTYPES, "?"]
    assert [type_size(code) for code in codes] == [*_tables.SIZES, 0]
    assert [reduction_name(256 + n).decode() for n in range(len(hocket.Op) + 1)] == [
        *(op.name.lower() for op in hocket.Op),
        "custom",
    ]


def test_dead_rank(tmp_path):
    run(3, tmp_path, dead, lost=(1,))


TRAIN = """
import hocket, numpy
comm = hocket.init()
for batch in range(3):
    if comm.rank == 1 and batch == 2:
        raise ValueError("bad batch")
    comm.all_reduce(numpy.ones(4))
"""


def test_uncaught_exception(tmp_path):
    """The other ranks and the launcher say which exception ended the job."""
    command = hocket_command()
    program = tmp_path / "train.py"
    program.write_text(TRAIN)
    done = subprocess.run(
        [command, "run", "-n", "3", "--", sys.executable, program],
        stderr=subprocess.PIPE,
        text=True,
        timeout=60,
    )
    reason = "ended with ValueError: bad batch (train.py:6)"
    assert done.returncode == 1
    assert re.fullmatch(
        rf"hocket run: rank 1 \(pid \d+\) {re.escape(reason)}", done.stderr.splitlines()[-1]
    ), done.stderr
    assert re.search(rf"\[[02]\] hocket WARN rank 1 \(.*\) {re.escape(reason)}", done.stderr)


def ended_job(path):
    """A file with the id of a process that is no more."""
    code = "import sys, hocket; open(sys.argv[1], 'wb').write(hocket.create_id())"
    subprocess.run([sys.executable, "-c", code, path], check=True)


def test_file_of_an_earlier_job(tmp_path):
    ended_job(tmp_path / "meet.file")
    run(3, tmp_path, left_behind)


def test_file_of_an_earlier_job_only(tmp_path):
    ended_job(tmp_path / "old")
    with pytest.raises(hocket.BootFailed, match="rank 1: .*/old .*an earlier job left"):
        hocket.init(1, 2, tmp_path / "old", init_timeout=0.1)


def alone(rank, ranks, place):
    del os.environ["HOCKET_JOB"]
    for given in (), (0, 1):
        with hocket.init(*given) as comm:
            assert comm.all_reduce(np.array([5])).tolist() == [5]


def test_one_rank_needs_no_place(tmp_path):
    run(1, tmp_path, alone)


def test_who_is_missing(tmp_path):
    with pytest.raises(hocket.BootFailed, match="rank"):
        hocket.init(1, 2, str(tmp_path / "never"), init_timeout=0.1)


def wired(rank, ranks, place):
    """Over TCP each rank counts as a host, so all that has a wire format is encoded."""
    n = 3000
    every = [np.cos(np.arange(n) * (r + 1)).astype(np.float32) for r in range(ranks)]
    exact = sum(e.astype(np.float64) for e in every)

    def close(x, part=slice(None)):
        off = abs(x.ravel() - exact[part]).max()
        assert 1e-4 < off < 0.1, off

    with hocket.init(transport="tcp") as comm:
        x = every[rank]
        assert abs(comm.all_reduce(x) - exact).max() < 1e-5
        close(comm.all_reduce(x, wire="int8"))
        size = n // ranks
        close(comm.reduce_scatter(x, wire="int8"), slice(rank * size, (rank + 1) * size))
        total = comm.reduce(x, 1, wire="int8")
        assert (total is None) == (rank != 1)
        if rank == 1:
            close(total)
        # What one call loses, the next ones make up for.
        residual, applied = np.zeros(n, np.float32), np.zeros(n)
        for _ in range(10):
            applied += comm.all_reduce(x, wire="int4", residual=residual)
        lost = comm.all_reduce(residual)
        assert abs(lost).max() > 0.01 and abs(applied + lost - 10 * exact).max() < 1e-3
        for wrong in (residual[1:], residual.astype(np.float64)):
            with pytest.raises(hocket.Invalid, match="it needs 3000 of f32"):
                comm.all_reduce(x, wire="int4", residual=wrong)
        with pytest.raises(hocket.Invalid, match="no wire format 'int7'"):
            comm.all_reduce(x, wire="int7")
    with hocket.init(
        store=place + ".2", rank=rank, ranks=ranks, transport="tcp", wire="int8"
    ) as comm:
        y = np.resize(x, 30000)
        off = abs(comm.all_reduce(y)[:n] - exact).max()
        assert 1e-4 < off < 0.1, off
        assert abs(comm.all_reduce(y, wire="off")[:n] - exact).max() < 1e-5


def test_wire(tmp_path):
    run(3, tmp_path, wired)


def test_structures(tmp_path):
    """The records have the fields of the header, at the same places."""
    kinds = {"hk_config": _library.Config, "hk_options": _library.Options, "hk_id": _library.Id}
    lines = []
    for name, kind in kinds.items():
        lines.append(f'printf("%zu\\n", sizeof({name}));')
        lines += [f'printf("%zu\\n", offsetof({name}, {f[0]}));' for f in kind._fields_]
    source, program = tmp_path / "sizes.c", tmp_path / "sizes"
    body = "\n".join(lines)
    headers = "#include <hocket/hocket.h>\n#include <stddef.h>\n#include <stdio.h>\n"
    source.write_text(f"{headers}int main(void) {{ {body} }}\n")
    include = Path(__file__).parents[2] / "include"
    subprocess.run(["cc", "-I", include, source, "-o", program], check=True)
    said = [
        int(n) for n in subprocess.run([program], capture_output=True, check=True).stdout.split()
    ]
    ours = []
    for kind in kinds.values():
        ours.append(ctypes.sizeof(kind))
        ours += [getattr(kind, f[0]).offset for f in kind._fields_]
    assert said == ours


def abandoning_the_bootstrap(rank, ranks, place):
    path, settings = Path(place), _bootstrap.config(600, 600, None, None, None)
    if rank == 1:
        wait_until(place)
        comm = hocket.Comm(_bootstrap.create(1, ranks, path.read_bytes(), settings))
        with pytest.raises(hocket.Aborted):
            comm.barrier()
        return say(place + ".aborted")
    path.write_bytes(made := _bootstrap.create_id())
    with pytest.raises(ZeroDivisionError):  # as when torch's store dies
        _bootstrap.meet(
            lambda at: _bootstrap.create_at(at, 0, ranks, made, settings), meanwhile=lambda: 1 / 0
        )
    say(place)
    wait_until(place + ".aborted")


def test_an_abandoned_bootstrap_leaves_no_communicator(tmp_path):
    run(2, tmp_path, abandoning_the_bootstrap)
