# SPDX-License-Identifier: Apache-2.0
"""Random training loops lose a rank at a random collective, and must end as if they had not.

In some, a replacement joins. In some, two ranks fall behind and receive the state of the third.
"""

import random
import warnings

import pytest
from ranks import die, reserved_port, run, say

dist = pytest.importorskip("torch.distributed")

from disturbances import await_set_up, init, lag  # noqa: E402
from training_loop import Loop, Recipe  # noqa: E402

RANKS = 3
TOLERANCE = 1e-5


def undisturbed(rank, ranks, place, port, recipe):
    """Returns the result, and the number of points that any rank of a job reaches."""
    init(rank, ranks, place, port)
    points = []
    recipe.habits -= {"subgroup"}
    return Loop(recipe, points.append).run(), len(points)


def disturbed(rank, processes, place, port, recipe, victim, fatal_point, lag_step):
    warnings.filterwarnings("error", ".* differed from rank")
    init(rank, RANKS, place, port, processes - RANKS)
    points, has_lagged = 0, False

    def reach(point):
        nonlocal points, has_lagged
        points += 1
        if lag_step is not None and not has_lagged and rank < RANKS:
            if (rank, loop.step, point) == (victim, lag_step + 1, "start"):
                has_lagged = True
                say(place + ".led")
            elif rank != victim and (loop.step, point) == (lag_step, "end"):
                has_lagged = True
                lag(place)
        # It dies only after the others have received its state.
        if rank == victim and points >= fatal_point and (lag_step is None or has_lagged):
            if lag_step is None or loop.step > lag_step + 1:
                die()

    loop = Loop(recipe, reach)
    await_set_up(rank, place)
    result = loop.run()
    assert dist.get_world_size() == processes - 1
    dist.destroy_process_group()
    return result


@pytest.mark.sampled(10)
@pytest.mark.parametrize("seed", range(300))
def test_loop(tmp_path, seed):
    tmp_path.chmod(0o700)
    chance = random.Random(seed)
    recipe = Recipe.draw(chance)
    ((expected, points),) = run(1, tmp_path, undisturbed, reserved_port(), recipe)
    victim, replacements = chance.randrange(RANKS), chance.random() < 0.3
    # A replacement needs a step to join in.
    fatal_point = chance.randint(1, points * 3 // 4 if replacements else points)
    lag_step = chance.randrange(8) if chance.random() < 0.3 else None
    arguments = reserved_port(), recipe, victim, fatal_point, lag_step
    print(*arguments[1:], replacements)
    results = run(RANKS + replacements, tmp_path, disturbed, *arguments, lost=(victim,))
    assert results.pop(victim) is None
    assert all(result == results[0] for result in results)
    assert results[0] == pytest.approx(expected, abs=TOLERANCE, rel=0)
