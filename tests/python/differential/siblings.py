# SPDX-License-Identifier: Apache-2.0
"""Random programs whose sibling groups reduce the same inputs on uneven hosts and sites.

The other programs use values whose sums are exact. These round, so they show the order of
summation. It may differ from Gloo's, but as on Gloo it must not differ between the groups.
"""

from __future__ import annotations

import contextlib
import os
import random
import tempfile
import warnings
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from ranks import run  # type: ignore[import-not-found, unused-ignore]

import hocket.torch
from differential import groups, values

TIMEOUT = timedelta(seconds=60)
CALLS = ("all_reduce", "all_reduce", "coalesced", "reduce_scatter", "reduce")
DTYPES = ("float32", "float32", "float64", "bfloat16", "float16")
ORIGINS = ("derived", "derived", "options", "store", "foreign")


@dataclass(frozen=True)
class Siblings:
    hosts: tuple[int, ...]  # by rank
    sites: tuple[int, ...]  # by host; empty if none is declared
    members: tuple[tuple[int, ...], ...]
    origin: str  # foreign: the default group is Gloo's
    steps: tuple[tuple[str, str, int], ...]  # call, dtype, elements of a rank's share


def draw(seed: int) -> Siblings:
    rng = random.Random(seed)
    size, count = rng.choice(((3, 2), (3, 2), (4, 2), (4, 2), (5, 2), (3, 3)))
    ranks = list(range(size * count + (rng.random() < 0.2)))  # one may be in no group
    cuts = rng.sample(ranks[1:], rng.randint(1, 4))
    hosts = [sum(cut <= rank for cut in cuts) for rank in ranks]
    sites = [rng.randrange(2) for _ in range(len(cuts) + 1)] if rng.random() < 0.5 else []
    if rng.random() < 0.3:
        rng.shuffle(rng.choice((ranks, hosts)))
    if rng.random() < 0.5:
        members = [ranks[first : size * count : count] for first in range(count)]
    else:
        members = [ranks[first * size : (first + 1) * size] for first in range(count)]
    steps = [
        (rng.choice(CALLS), rng.choice(DTYPES), int(2 ** rng.uniform(4, 17))) for _ in range(12)
    ]
    in_order = tuple(tuple(sorted(group)) for group in members)
    return Siblings(tuple(hosts), tuple(sites), in_order, rng.choice(ORIGINS), tuple(steps))


def _reduce(group: Any, call: str, dtype: str, share: int) -> Any:
    """Returns the digest of this rank's result, after checking it against the exact sum."""
    size, rank = group.size(), group.rank()
    generator = torch.Generator().manual_seed(share)
    inputs = torch.randn(size, size * share, generator=generator, dtype=torch.float64)
    inputs = inputs.to(getattr(torch, dtype))
    result, exact = inputs[rank].clone(), inputs.double().sum(0)
    if call == "all_reduce":
        dist.all_reduce(result, group=group)
    elif call == "coalesced":
        dist.all_reduce_coalesced(list(result.tensor_split(3)), group=group)
    elif call == "reduce_scatter":
        result, exact = result[:share], exact.view(size, share)[rank]
        dist.reduce_scatter_tensor(result, inputs[rank], group=group)
    else:
        dist.reduce(result, dist.get_global_rank(group, share % size), group=group)
        if rank != share % size:
            return None
    assert (result - exact).abs().max() < 8 * size * torch.finfo(result.dtype).eps
    return values.digest(result)


def _create(program: Siblings, members: tuple[int, ...], backend: str, name: str) -> Any:
    if program.origin == "options" and backend != "gloo":
        return dist.new_group(list(members), TIMEOUT, name, hocket.torch.Options())
    create = groups.from_store if program.origin == "store" else groups.derived
    return create(members, name, TIMEOUT)


def _rank(rank: int, ranks: int, place: str, program: Siblings, backend: str, name: str) -> Any:
    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    os.environ["HOCKET_HOST_KEY"] = str(program.hosts[rank])
    if program.sites:
        os.environ["HOCKET_SITE"] = f"site{program.sites[program.hosts[rank]]}"
    if backend != "gloo" and name == "gloo":
        hocket.torch.replace("gloo")
    is_foreign = program.origin == "foreign"
    with hocket.torch.original() if is_foreign else contextlib.nullcontext():
        dist.init_process_group(
            "gloo" if is_foreign else name, f"file://{place}", TIMEOUT, ranks, rank
        )
    results = None
    for members in program.members:
        group = _create(program, members, backend, name)
        if rank in members:
            results = [_reduce(group, *step) for step in program.steps]
    dist.barrier()
    dist.destroy_process_group()
    return results


def compare(program: Siblings, backend: str = "hocket", by_name: bool = False) -> list[str]:
    """Returns the steps in which the groups got different bits."""
    with tempfile.TemporaryDirectory(prefix="siblings-") as folder:
        name = "hocket" if by_name else "gloo"
        results = run(len(program.hosts), Path(folder), _rank, program, backend, name)
    return [
        f"{step} differs between the groups of {program}"
        for index, step in enumerate(program.steps)
        if len({tuple(results[rank][index] for rank in group) for group in program.members}) > 1
    ]
