"""Racing conditional writes in ordinary buckets have one winner while the nodes agree who is up."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.rebalancing.changes import MembershipChanges
from tests.planted.condition_bugs import any_primary_decides, clocks_decide_after_check
from tests.simulation.conditions.clients import with_bucket_types
from tests.simulation.conditions.races import RACE_TYPES, RaceClients
from tests.simulation.support.reshaping import changed
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

OPTIONS = with_bucket_types(WorldOptions(nodes=5, partitions=16, clocks_ms=400), RACE_TYPES)


def race(seed, down=(), *, joins=False):
    async def scenario(world):
        await world.start_all()
        for name in down:
            world.crash(name)
        if joins:
            await world.start(world.add_machine(join="ask"))
        await asyncio.sleep(SETTLED_S + 1)
        clients = RaceClients(world, None)
        racing = asyncio.gather(*(keep_racing(clients) for _ in range(3)))
        if joins:
            await changed(world, MembershipChanges(join=world.names[-1:]))
        await racing
        return clients

    async def keep_racing(clients):
        for _ in range(15):
            await clients.race_for_a_key()

    return in_world(seed, OPTIONS, scenario)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    "trouble",
    [{}, {"down": ["n2"]}, {"down": ["n2", "n3", "n4"]}, {"joins": True}],
    ids=["healthy", "one node is down", "most nodes are down", "partitions move"],
)
def test_each_race_has_one_winner_whose_value_stays(seed, trouble):
    clients = race(seed, **trouble)
    assert not clients.violations, "\n".join(map(str, clients.violations))
    assert clients.counts.total() > 40


@pytest.mark.parametrize(
    ("bug", "rule"), [(any_primary_decides, "winners"), (clocks_decide_after_check, "increments")]
)
def test_a_planted_bug_is_convicted(bug, rule):
    with bug():
        assert rule in {one.rule for one in race(0).violations}
