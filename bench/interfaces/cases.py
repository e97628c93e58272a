# SPDX-License-Identifier: Apache-2.0
"""The cases of the sweep: which workloads run where, and what they are compared with."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

SMALL, MEDIUM, LARGE, HUGE = 1_003, 100_003, 5_000_011, 41_000_011  # bytes
SEND_BYTES = 64 << 10
ENCRYPTED_BYTES = 64, 4 << 10, 1 << 20, 8 << 20, 64 << 20  # of the full vector
LIMIT, FLAT_LIMIT, EXEMPT = 1.25, 1.5, math.inf
PEERS = "gloo", "mpi", "intel"  # the labels of other libraries; "mpi" is that of --mpi


class Side(NamedTuple):
    """One of the jobs that a case compares."""

    label: str
    variables: str = ""  # of its ranks, as "NAME=VALUE ..."
    limit: float = EXEMPT  # of hocket's time over this side's
    workload: str = ""  # instead of that of the case


class Case(NamedTuple):
    interface: str
    place: str
    workload: str  # with its arguments, separated by spaces
    sides: list[Side]  # hocket, and then one for each row
    prefix: str = ""  # in the name, instead of the interface

    @property
    def name(self) -> str:
        return "/".join([self.prefix or self.interface, self.place, *self.workload.split()])

    @property
    def needs_own_jobs(self) -> bool:
        """Such a workload would slow the next ones."""
        return self.workload.startswith(("beside_", "recovery"))


HOCKET = Side("hocket")
GLOO, MPI, INTEL = (Side(label, limit=LIMIT) for label in PEERS)


def torch_workloads(place: str) -> Iterator[str]:
    """Between hosts there are fewer."""
    is_local, both = place == "shm", (SMALL, LARGE)
    floats, integers = ("f32", "f16", "bf16", "f64"), ("i8", "u8", "i32", "i64")
    pairs = [(kind, "sum") for kind in (*floats, *integers, "bool", "c64", "c128")]
    pairs += product(floats, ("avg", "min", "max", "product", "premul"))
    pairs += product(("i8", "i32", "i64"), ("avg", "min", "max", "product", "bxor"))
    pairs += [("u8", "band"), ("i32", "bor"), ("bool", "band"), ("c64", "avg")]
    for kind, op in pairs if is_local else [*pairs[:4], ("i64", "max"), ("i32", "avg")]:
        for size in both if op in ("sum", "avg") or kind == "f32" else [LARGE]:
            yield f"all_reduce {kind} {op} {size}"
    for size in both if is_local else [LARGE]:
        for form in "transposed", "channels_last", "columns", "strided":
            yield from (f"layout {op} {form} {size}" for op in ("all_reduce", "broadcast"))
        for op in "all_reduce", "all_gather", "reduce_scatter", "all_to_all":
            yield f"functional {op} {size}"
        for move in "rows replica", "rows columns", "partial replica", "partial rows", "root rows":
            yield f"dtensor {move} {size}"
    texts = ["layout all_gather expanded", "flat all_gather fp8", "flat reduce_scatter bf16"]
    texts += ["uneven all_to_all", "uneven all_gather", "ping_pong named", "ping_pong any_source"]
    yield from (f"{text} {size}" for text in [*texts, "new_group"] for size in both)
    yield f"ping_pong named {SEND_BYTES}"
    for op, size in product(["all_reduce", "async_all_reduce", "all_gather"], [8 * SMALL, LARGE]):
        yield f"changing {op} {size}"
    for size in *both, HUGE:
        for op in "all_gather", "all_to_all", "reduce_scatter", "broadcast", "reduce":
            yield f"flat {op} f32 {size}"
        for op in "all_gather", "all_to_all", "reduce_scatter", "gather", "scatter":
            yield f"lists {op} {size}"
    yield from ("sparse blocking 13", "sparse async 13", "sparse blocking 20011")
    for op in "all_gather", "broadcast", "gather", "scatter", "send":
        yield f"objects {op} 37"
    for op in "all_reduce", "all_gather", "reduce_scatter", "isend_irecv":
        yield from (f"coalesced {op} 1000 {size}" for size in (148, 40_012))
    yield from (f"coalesced four_pending {count} 148" for count in (1000, 10_000))
    yield from (f"coalesced all_reduce 40 {LARGE // 5}", "objects broadcast 100000007")
    ops = "all_reduce futures broadcast barrier gather_lists one_tag reversed_tags any_source"
    for op, count in product(ops.split(), [400, 4000] if is_local else [4000]):
        yield f"pending {op} {count}"
    for variant in "plain", "unused", "small_buckets", "buffers", "construct":
        yield f"ddp {variant} 1000 52"
    yield from (f"ddp fp16_hook 10 {LARGE}", "batch_norm 53", "barrier plain", "barrier monitored")
    if is_local:
        yield from (f"checkpoint {direction} 200 {MEDIUM}" for direction in ("save", "load"))
        yield from (f"beside_receives {op} 4000" for op in ("all_reduce", "barrier"))
        yield "objects all_gather 100000007"
    yield from ("beside_groups 10", "beside_groups 100", "start")


def own_forms(workload: str) -> list[Side]:
    """Returns hocket's simpler form of a PyTorch workload, if it has one."""
    name, *words = workload.split()
    if name == "lists":
        return [Side("flat", "", FLAT_LIMIT, "flat {} f32 {}".format(*words))]
    if name == "layout" and words[1] in ("transposed", "channels_last"):
        return [Side("flat", "", FLAT_LIMIT, f"layout {words[0]} contiguous {words[2]}")]
    if name.startswith("beside_"):
        return [Side("alone", workload=" ".join([name, *words[:-1], "0"]))]
    return []


def torch_cases() -> Iterator[Case]:
    for place in "shm", "tcp":
        for text in torch_workloads(place):
            yield Case("torch", place, text, [HOCKET, GLOO, *own_forms(text)])
    sums = [f"all_reduce f32 sum {SMALL}", f"all_reduce f32 sum {LARGE}"]
    texts = [*sums, f"lists all_gather {LARGE}", "barrier monitored", "sparse blocking 20011"]
    for place, text in product(["shm3", "tcp4"], [*texts, "start"]):
        yield Case("torch", place, text, [HOCKET, GLOO])
    texts += [f"lists all_gather {SMALL}", f"layout all_reduce channels_last {LARGE}"]
    texts += [f"ping_pong named {SMALL}", "objects all_gather 37", "ddp small_buckets 1000 52"]
    texts += [f"coalesced {op} 1000 148" for op in ("all_reduce", "four_pending", "isend_irecv")]
    texts += [f"pending {op} 4000" for op in ("all_reduce", "futures", "gather_lists")]
    texts += ["pending barrier 400", f"functional all_reduce {SMALL}", "start"]
    sides = [Side("hocket", "HOCKET_TORCH_BACKEND=python"), GLOO]
    for place, chosen in ("shm", texts), ("tcp", [*sums, "coalesced all_reduce 1000 148"]):
        yield from (Case("torch", place, text, sides, "fallback") for text in chosen)


def setting_cases() -> Iterator[Case]:
    """The cost of encryption, lossless compression and recovery."""
    one_thread = "HOCKET_THREADS=1"
    sides = [
        Side("hocket", one_thread),
        GLOO,
        Side("secret", f"{one_thread} HOCKET_SECURITY=secret"),
    ]
    texts = [f"all_reduce f32 sum {size}" for size in ENCRYPTED_BYTES]
    texts += [f"flat all_gather f32 {size // 2}" for size in ENCRYPTED_BYTES]
    texts += [f"ping_pong named {SMALL}", f"ping_pong named {LARGE}", f"ddp plain 10 {LARGE}"]
    yield from (Case("torch", "tcp", text, sides, "encryption") for text in [*texts, "start"])
    for mode, kind, size in product(["auto", "on"], ["bits", "normal"], [MEDIUM, LARGE]):
        sides = [Side("hocket", f"HOCKET_LOSSLESS={mode}"), Side("off")]
        yield Case("torch", "tcp", f"noise {kind} {size}", sides, f"lossless_{mode}")
    for model in f"20 {LARGE}", "1000 52":
        plain = Side("plain", workload=f"recovery plain {model}")
        yield Case("torch", "shm", f"recovery step {model}", [HOCKET, plain])


def numpy_workloads(place: str) -> Iterator[str]:
    ops = ["all_reduce", "nonblocking", "broadcast"]
    if place == "shm1":  # only the overhead of a call
        yield from (f"buffers {op} 24" for op in ops)
        return
    if place == "shm":
        ops += ["all_gather", "all_to_all", "reduce_scatter", "scan", "shift", "sendrecv"]
        yield from (f"buffers shift {SEND_BYTES}", "start")
    yield from (f"buffers {op} {size}" for op in ops for size in (24, MEDIUM, LARGE))
    for name in "objects broadcast", "objects all_gather", "unequal":
        yield from (f"{name} {size}" for size in (37, LARGE))
    yield from ("buffers barrier 8", "requests 1000")


def c_workloads(place: str) -> Iterator[str]:
    """The last argument is a number of elements."""
    if place == "shm4":
        for text in "scan f32 sum", "all_reduce f32 ordered", "all_to_all_v f32 sum":
            yield f"{text} {LARGE // 4}"
        return
    names = "reduce scan exscan gather scatter gather_v scatter_v all_gather_v reduce_scatter_v"
    for name, size in product([*names.split(), "all_to_all_v"], [SMALL, MEDIUM, LARGE]):
        yield f"{name} f32 sum {size // 4}"
    for name, count in product(["pending", "wait_any", "tags"], [300, 3000]):
        yield f"{name} f32 sum {count}"
    yield from ("growing f32 sum 200003", "split f32 sum 3")
    if place == "shm":
        pairs = [*product(["i8", "i16", "i32", "i64"], ["sum", "prod", "max", "avg", "bxor"])]
        pairs += product(["f32", "f64"], ["sum", "prod", "min", "max", "avg"])
        pairs += [("u8", "min"), ("u64", "max"), ("f32", "custom"), ("f32", "ordered")]
        for (kind, op), size in product(pairs, [MEDIUM, LARGE]):
            yield f"all_reduce {kind} {op} {size * 8 // int(kind[1:])}"
        yield "start"


def c_cases() -> Iterator[Case]:
    for place in "shm", "tcp", "shm4":
        yield from (Case("c", place, text, [HOCKET, MPI]) for text in c_workloads(place))
    for name in "ping_pong", "shift":
        yield Case("c", "shm", f"{name} f32 sum {SEND_BYTES // 4}", [HOCKET, MPI, INTEL])
    idle = ("beside_groups", 10), ("beside_groups", 100), ("beside_receives", 4000)
    for place, (name, count) in product(["shm", "tcp"], idle):
        alone = Side("alone", workload=f"{name} f32 0 7")
        yield Case("c", place, f"{name} f32 {count} 7", [HOCKET, MPI, alone])
    exact = Side("f32", workload=f"all_reduce f32 sum {LARGE // 4}")
    for codec in "bf16", "f16", "fp8", "int8", "int4", "onebit":
        yield Case("c", "tcp", f"wire f32 {codec} {LARGE // 4}", [HOCKET, exact], "codec")


def jax_workloads(place: str) -> Iterator[str]:
    yield from (f"sharded {op} f32 200 148" for op in ("psum", "all_gather"))
    if place == "shm":
        ops = ["psum f32", "psum bf16", "pmax i32", "all_gather f32", "psum_scatter f32"]
        for op, size in product([*ops, "all_to_all f32", "ppermute f32"], [SMALL, LARGE]):
            yield f"sharded {op} 1 {size}"
        yield "sharded compile_all_gather f32 200 148"


def all_cases() -> Iterator[Case]:
    yield from torch_cases()
    yield from setting_cases()
    for place in "shm", "tcp", "shm1":
        yield from (Case("numpy", place, text, [HOCKET, MPI]) for text in numpy_workloads(place))
    yield from c_cases()
    for place in "shm", "tcp":
        yield from (Case("jax", place, text, [HOCKET, GLOO]) for text in jax_workloads(place))
