# SPDX-License-Identifier: Apache-2.0
"""Compares random programs with Gloo under every pair of settings in configurations.py."""

import math
import random
from dataclasses import replace

import configurations as table
import pytest

torch = pytest.importorskip("torch")
pytest.importorskip("hypothesis")

from contract import require_native  # noqa: E402
from differential import values  # noqa: E402
from differential.campaign import Campaign  # noqa: E402
from differential.cluster import Backend, Cluster  # noqa: E402
from differential.generator import generate  # noqa: E402
from differential.operations import OPERATIONS  # noqa: E402
from differential.program import Step  # noqa: E402
from sample import FULL  # noqa: E402

COVERING = list(table.Space(table.DIFFERENTIAL).covering())
PROGRAMS = 16 if FULL else 3
LEAVE = {
    "kill": "leave.kill",
    "fail": "leave.raise",
    "exit": "leave.exit",
    "leave": "leave.destroy",
}
COMPRESSED_BYTES = 64 << 10


def is_supported(name, settings):
    step = Step(name)
    if settings["name"] == "hocket" and OPERATIONS[name].replacement_only:
        return False
    if step.kind == "leave":
        return name == LEAVE.get(settings["ending"])
    if name == "departed_peer.send" and settings["eager"] != "0":
        return False  # an eager send finishes without its receiver
    # See the known issues of the Python backend.
    return settings["backend"] == "native" or not step.form.startswith(("short", "multi"))


def may_be_rounded(step):
    """Everything else must stay exact under compression. A call has at most 16 such tensors."""
    size = 16 * math.prod(step.shape) * getattr(torch, step.dtype).itemsize
    is_sum = OPERATIONS[step.operation].reduces and step.op in ("SUM", "AVG")
    has_codec = step.dtype in ("float32", "float16", "bfloat16", "complex64")
    is_large = size >= COMPRESSED_BYTES or step.form in ("aliased", "pending")  # these add rows
    return is_sum and has_codec and is_large


def programs_for(settings, seed):
    programs = []

    def take(program):
        if settings["compression"] != "off" and any(map(may_be_rounded, program.steps)):
            return False
        world = program.worlds()[-1]
        # Under its own name, hocket is like Gloo only if a rank leaves after its last step.
        if settings["ending"] in LEAVE and len(programs) % 4 == 2 and not world.departed:
            if world.destroyed:
                return False
            leave = Step(LEAVE[settings["ending"]], root=seed % program.ranks)
            program = replace(program, steps=(*program.steps, leave))
        if program not in programs:
            programs.append(program)
        return len(programs) == PROGRAMS

    operations = [name for name in OPERATIONS if is_supported(name, settings)]
    generate(operations, seed, 1000, take, settings["name"] == "hocket", settings)
    return programs


@pytest.mark.slow(after=1)
@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(len(COVERING)))
def test_every_pair_gives_the_results_of_gloo(seed):
    compare(COVERING[seed], seed)


@pytest.mark.full
@pytest.mark.parametrize("more", ["streams=4", "security=private"])
@pytest.mark.parametrize("seed", range(3))
def test_lossless_compression_gives_the_results_of_gloo(seed, more, capfd):
    given = f"lossless=on transport=tcp compression=off slots=default {more}"
    given += " tracing=stats ending=leave"  # a rank that leaves prints its statistics
    compare(table.Space(table.DIFFERENTIAL).draw(random.Random(seed), given), seed)
    assert "lossless compression: saved" in capfd.readouterr().err


def use_inexact_operands():
    exact = values._exact_operands
    values._exact_operands = lambda *arguments: exact(*arguments) / 7


@pytest.mark.full
@pytest.mark.parametrize(
    "more", ["transport=shm", "transport=tcp security=private", "transport=hosts compression=fp8"]
)
@pytest.mark.parametrize("seed", range(3))
def test_threads_change_no_bit(seed, more, capfd, monkeypatch):
    monkeypatch.setenv("HOCKET_DEBUG", "INFO")
    monkeypatch.setenv("HOCKET_DEBUG_SUBSYS", "TUNING")
    given = f"slots=few sockets=default ending=none {more}"
    settings = table.Space(table.DIFFERENTIAL).draw(random.Random(seed), given)
    by_name, programs, results = settings["name"] == "hocket", [], []

    def take(program):
        if program.ranks == 3 and program not in programs:
            steps = (
                replace(s, shape=(120, 330)) if len(s.shape) == 2 else s for s in program.steps
            )
            programs.append(replace(program, steps=tuple(steps)))
        return len(programs) == 15

    names = [n for n in OPERATIONS if n.startswith(("all_", "reduce", "broadcast"))]
    generate([n for n in names if is_supported(n, settings)], seed, 1000, take, by_name, settings)
    for settings["threads"] in table.SETTINGS["threads"]:
        backend = Backend("hocket", True, use_inexact_operands, by_name=by_name)
        cluster = Cluster(replace(backend, settings=str(settings)), 3)
        results.append([cluster.run(program) for program in programs])
        cluster.stop()
    assert results[0] == results[1] == results[2]
    assert "parts, threads: 4" in capfd.readouterr().err


def compare(settings, seed):
    if settings["backend"] == "native":
        require_native()
    candidate = Backend("hocket", by_name=settings["name"] == "hocket", settings=str(settings))
    with Campaign(candidate) as campaign:
        for program in programs_for(settings, seed):
            campaign.compare(program)
    # Gloo itself may fail once.
    assert len(campaign.tally.programs) >= PROGRAMS - 1, campaign.tally.report()
