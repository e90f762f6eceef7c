"""The waits before a deleted key is collected outlast every message that may be in flight."""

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


@pytest.mark.core
@pytest.mark.parametrize("seed", SEEDS)
async def test_no_stale_state_is_accepted_after_grace_period(seed: int) -> None:
    assert await late(seed) == 0


@pytest.mark.parametrize(
    "bug", [planted.waits_once, planted.believes_the_first_clock, planted.waits_by_one_clock]
)
async def test_model_detects_shortened_grace_period(bug: Bug) -> None:
    with bug():
        assert any([await late(seed) for seed in SEEDS])
