"""The waits before a deleted key is collected outlast everything that may still happen."""

import pytest

from tests.planted import tombstone_bugs as planted
from tests.planted.bugs import Bug
from tests.unit.node.stragglers import Stragglers

ROUNDS = 150
SEEDS = range(4)


async def late(seed: int) -> int:
    stragglers = Stragglers(seed)
    await stragglers.run(ROUNDS)
    assert stragglers.settled > ROUNDS / 3
    return stragglers.late


@pytest.mark.parametrize("seed", SEEDS)
async def test_nothing_read_before_a_settled_round_is_taken_after_the_last(seed: int) -> None:
    assert await late(seed) == 0


@pytest.mark.parametrize(
    "bug", [planted.waits_once, planted.believes_the_first_clock, planted.waits_by_one_clock]
)
async def test_waits_that_are_too_short_are_found(bug: Bug) -> None:
    with bug():
        assert any([await late(seed) for seed in SEEDS])
