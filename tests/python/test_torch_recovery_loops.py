# SPDX-License-Identifier: Apache-2.0
"""Random training loops lose a rank at a random collective, and must end as if they had not.

In some, a replacement joins. In some, two ranks fall behind and receive the state of the third.
Their configurations have every pair of settings in configurations.py.
"""

import os
import random
import sys
import warnings
from pathlib import Path

import configurations as table
import pytest
from ranks import die, file_barrier, reserved_port, run, say

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import require_native  # noqa: E402
from disturbances import await_set_up, init, lag, lead  # noqa: E402
from training_loop import BUGS, SCALED_SETTINGS, CarelessLoop, Loop, Recipe  # noqa: E402

import hocket.torch  # noqa: E402

SPACE = table.Space(table.LOOPS)
COVERING = list(SPACE.covering())
RANKS = 3
TOLERANCE = 1e-5


def undisturbed(rank, ranks, place, port, recipe):
    """Returns the result, and the number of points that any rank of a job reaches."""
    init(rank, ranks, place, port)
    points = []
    recipe.habits -= {"subgroup"}
    return Loop(recipe, points.append).run(), len(points)


def configure(rank, place, settings):
    """Returns the name of the backend."""
    os.environ.update(settings.variables(Path(place).parent, rank))
    hocket.torch.apply_variable()
    if settings["name"] == "hocket":
        return "hocket"
    hocket.torch.replace("gloo")  # torch was imported before the variable was set
    return "gloo"


def fail():
    """Ends the process as an uncaught exception does."""
    sys.excepthook(ValueError, ValueError("a bad batch"), None)
    os._exit(1)


def disturbed(rank, processes, place, port, settings, recipe, victim, fatal_point, lag_step):
    warnings.filterwarnings("error", ".* differed from rank")
    init(rank, RANKS, place, port, processes - RANKS, configure(rank, place, settings))
    points, has_lagged = 0, False

    def reach(point):
        nonlocal points, has_lagged
        points += 1
        if lag_step is not None and not has_lagged and rank < RANKS:
            if (rank, loop.step, point) == (victim, lag_step + 1, "start"):
                has_lagged = True
                say(place + ".led")
            elif (rank, loop.step, point) == (victim, lag_step, "end"):
                lead(place)
            elif (loop.step, point) == (lag_step, "end"):
                has_lagged = True
                lag(place)
        # It dies only after the others have received its state.
        if rank == victim and points >= fatal_point and (lag_step is None or has_lagged):
            if lag_step is None or loop.step > lag_step + 1:
                (die if settings["ending"] == "kill" else fail)()

    loop = Loop(recipe, reach)
    if settings["buffers"] == "registered":
        hocket.torch.register_ddp_buckets(loop.model)
    await_set_up(rank, place)
    result = loop.run()
    assert dist.get_world_size() == processes - 1
    dist.destroy_process_group()
    return result


@pytest.mark.slow(after=2)
@pytest.mark.sampled(10)
@pytest.mark.parametrize("seed", range(300))
def test_loop(tmp_path, seed):
    tmp_path.chmod(0o700)
    chance = random.Random(seed)
    recipe = Recipe.draw(chance)
    settings = COVERING[seed] if seed < len(COVERING) else SPACE.draw(chance)
    if settings["backend"] == "native":
        require_native()
    if settings["subgroups"] == "on":
        recipe.habits |= {"subgroup"}
    ((expected, points),) = run(1, tmp_path, undisturbed, reserved_port(), recipe)
    victim, replacements = chance.randrange(RANKS), settings["recovery"] == "respawn"
    # A replacement needs a step to join in.
    fatal_point = chance.randint(1, points * 3 // 4 if replacements else points)
    lag_step = chance.randrange(8) if chance.random() < 0.3 else None
    arguments = reserved_port(), settings, recipe, victim, fatal_point, lag_step
    print(*arguments[1:])
    results = run(RANKS + replacements, tmp_path, disturbed, *arguments, lost=(victim,))
    assert results.pop(victim) is None
    assert all(result == results[0] for result in results)
    assert results[0] == pytest.approx(expected, abs=TOLERANCE, rel=0)


def careless_alone(rank, ranks, place, port, recipe):
    init(rank, ranks, place, port)
    return CarelessLoop(recipe, lambda point: None, 0, RANKS).run()


def careless(rank, processes, place, port, settings, recipe, death, bad_step):
    """Returns the result or the error, and the warnings."""
    init(rank, RANKS, place, port, 1, configure(rank, place, settings))

    def reach(point):
        if (rank, loop.step, point) == death:
            die()

    loop = CarelessLoop(recipe, reach, dist.get_rank(), dist.get_world_size(), bad_step)
    await_set_up(rank, place)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            result = loop.run()[:-2]  # without the scaler, which may be forgotten
        except RuntimeError as error:
            result = str(error)
    file_barrier(rank, set(range(processes)) - {death[0]}, place + ".ended")
    return result, [str(w.message) for w in caught if "FaultTolerant" in str(w.message)]


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(300))
def test_careless_loop_ends_equal_or_raises(tmp_path, seed):
    tmp_path.chmod(0o700)
    chance = random.Random(seed)
    recipe = Recipe.draw(chance)
    bugs = chance.sample(BUGS, seed % 3)
    recipe.habits |= {"scheduler", *bugs, *chance.sample(SCALED_SETTINGS, chance.randint(1, 4))}
    recipe.habits |= {"grad_scaler"} if "forgotten_scaler" in bugs else set()
    settings = SPACE.draw(chance, "recovery=respawn replicas=auto,on")
    if settings["backend"] == "native":
        require_native()
    death = chance.randrange(RANKS), chance.randrange(8), chance.choice(("backward", "end"))
    arguments = reserved_port(), settings, recipe, death, chance.randrange(9, 36)
    print(*arguments[1:])
    ends = run(RANKS + 1, tmp_path, careless, *arguments, lost=death[:1])
    results, warned = zip(*filter(None, ends))
    if bugs and isinstance(results[0], str):
        print("raised:", results[0])
        assert all("again, in" in text for text in results)
        return
    is_repaired = any("differed from rank" in text for text in warned[0])
    print("repaired" if is_repaired else "equal", warned[-1])
    assert len(set(map(repr, results))) == 1  # some recipes end with NaN
    if not bugs:
        (expected,) = run(1, tmp_path, careless_alone, reserved_port(), recipe)
        assert not is_repaired and results[0] == pytest.approx(expected[:-2], abs=TOLERANCE, rel=0)


def refusal(rank, ranks, place, port, settings):
    with pytest.raises(hocket.Error) as raised:
        init(rank, ranks, place, port, name=configure(rank, place, settings))
        Loop(Recipe("sgd", frozenset()), print)
        dist.all_reduce(torch.ones(1 << 16))
    file_barrier(rank, range(ranks), f"{place}.{port}")  # rank 0 has the store
    return str(raised.value)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("text", SPACE.refused())
def test_a_refused_pair_is_named(tmp_path, text):
    require_native()
    for pair in table.pairs_in(text):
        settings = table.Configuration.parse(" ".join(["name=gloo transport=tcp", *pair]))
        for error in run(3, tmp_path, refusal, reserved_port(), settings):
            assert all(name in error for name in table.REFUSED[text]), error
