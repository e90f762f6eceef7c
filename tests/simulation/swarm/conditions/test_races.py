"""Racing conditional writes in ordinary buckets have one winner while the nodes agree who is up."""

import asyncio
from dataclasses import replace
from itertools import permutations

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.node.updates.rivals import RivalCoordinators
from tests.planted import condition_bugs as bugs
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.conditions.races import ALWAYS_WRITABLE, RACE_TYPES, RaceClients

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

OPTIONS = with_bucket_types(WorldOptions(nodes=5, partitions=16, clocks_ms=400), RACE_TYPES)
SLOW_LINKS = replace(
    OPTIONS,
    partitions=8,
    weather=LatencyProfile(base_s=(0.005, 0.05), jitter_s=0.01, spike_share=0),
)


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
            await change_membership(world, MembershipChanges(join=world.names[-1:]))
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
def test_each_race_has_one_winner_whose_value_persists(seed, trouble):
    clients = race(seed, **trouble)
    assert not clients.violations, "\n".join(map(str, clients.violations))
    assert clients.counts.total() > 40


@pytest.mark.parametrize(("companions", "is_promised"), [([], False), (["n1"], True)])
def test_node_without_partitions_is_promised_writes_only_beside_a_member(companions, is_promised):
    async def scenario(world):
        await world.start_all()
        await world.start(joining_replica := world.add_machine(join="ask"))
        await asyncio.sleep(1)
        side = {joining_replica, *companions}
        for source, target in permutations(world.names, 2):
            if (source in side) != (target in side):
                world.network.cut(source, target, Cut.DROP)
        await asyncio.sleep(SETTLED_S + 1)
        clients = RaceClients(world, None)
        clients._any_node = lambda: joining_replica
        while sum(key.bucket_type.decode() == ALWAYS_WRITABLE for key in clients.keys) < 3:
            await clients.race_for_a_key()
        assert not world.service.broken_rules()
        assert bool(world.service.counts) == is_promised

    in_world(0, OPTIONS, scenario)


def race_through_moves(seed):
    """Many races on slow links, so that some are under way whenever a move ends."""

    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(SETTLED_S + 1)
        clients, moving = RaceClients(world, None), asyncio.ensure_future(move(world))
        await asyncio.gather(moving, *(race_until(moving, clients) for _ in range(20)))
        return clients

    async def move(world):
        for heavy in world.names[:3]:
            weights = dict.fromkeys(world.names, 1) | {heavy: 9}
            await change_membership(world, MembershipChanges(weight=weights))
            await until(lambda: is_settled(world), within_s=60)

    def is_settled(world):
        rings = [node.view.ring for node in world.running_nodes()]
        return all(ring.epoch == rings[0].epoch and not ring.placement.targets for ring in rings)

    async def race_until(moving, clients):
        while not moving.done():
            await clients.race_for_a_key()

    return in_world(seed, SLOW_LINKS, scenario)


@pytest.mark.parametrize("seed", range(2, 8))
def test_race_has_one_winner_when_rebalance_changes_coordinator(seed):
    clients = race_through_moves(seed)
    assert not clients.violations, "\n".join(map(str, clients.violations))
    assert clients.counts.total() > 40
    assert not clients.failed_writes


def race_with_a_paused_former_coordinator(seed):
    """The statuses of pairs of strict writes, one from before a move's end and one from after."""

    async def scenario(world):
        def create(node, number):
            path = f"/types/race-strict/buckets/b/keys/k{number}"
            headers = {"Content-Type": "text/plain", "If-None-Match": "*"}
            return asyncio.ensure_future(ports.ask(node, "PUT", path, headers, node.encode()))

        await world.start_all()
        await asyncio.sleep(SETTLED_S + 1)
        ports, puts = HttpPorts(world), []
        await change_membership(world, MembershipChanges(weight={"n5": 0}))
        while all("n5" in node.view.ring.owners() for node in world.running_nodes()):
            puts.append(create("n5", len(puts)))
            await asyncio.sleep(0.004)
        world.pause("n5")
        await asyncio.sleep(0.2)
        races = [(put, create("n1", number)) for number, put in enumerate(puts) if not put.done()]
        await asyncio.sleep(1.3)
        assert world.peer_status("n1", "n5") == "up"
        world.resume("n5")
        return [[(await put).status for put in race] for race in races]

    return in_world(seed, SLOW_LINKS, scenario)


@pytest.mark.parametrize("seed", range(4))
def test_term_fences_off_a_paused_former_coordinator(seed):
    statuses = race_with_a_paused_former_coordinator(seed)
    assert statuses
    assert all(race.count(204) <= 1 for race in statuses)


@pytest.fixture
def without_claims(monkeypatch):
    """Claims would mask the bugs that are planted in the handover."""
    monkeypatch.setattr(RivalCoordinators, "rivals_of", lambda *_: set())


@pytest.mark.usefixtures("without_hedging", "without_claims", "without_terms")
@pytest.mark.parametrize("seed", range(4, 8))
def test_handover_alone_keeps_one_winner_while_the_nodes_respond(seed):
    assert not race_through_moves(seed).violations


@pytest.mark.usefixtures("without_hedging", "without_claims", "without_terms")
@pytest.mark.parametrize(
    "bug", [bugs.former_coordinator_is_not_asked, bugs.former_coordinator_still_decides]
)
def test_two_writes_win_if_a_handover_rule_is_broken(bug):
    with bug():
        runs = map(race_through_moves, range(4, 24))
        assert any(one.rule == "winners" for clients in runs for one in clients.violations)


@pytest.mark.parametrize(
    ("bug", "rule"),
    [(bugs.any_primary_decides, "winners"), (bugs.clocks_decide_after_check, "increments")],
)
def test_planted_bug_is_detected(bug, rule):
    with bug():
        assert rule in {one.rule for one in race(0).violations}
