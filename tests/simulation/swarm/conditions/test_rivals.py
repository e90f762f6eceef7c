"""Conditional writes have one winner while nodes disagree on which primaries lag."""

import asyncio
from dataclasses import replace
from itertools import product

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key, encode_key
from dynamo.node.membership.lag_monitor import LagMonitor
from dynamo.node.updates.last_winners import LastConditionalWrites
from dynamo.node.updates.rivals import RivalCoordinators
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.simulation.swarm.conditions.races import ALWAYS_WRITABLE, RACE_TYPES

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

LINKS = LatencyProfile(base_s=(0.01, 0.02), spike_share=0)
OPTIONS = with_bucket_types(WorldOptions(nodes=3, partitions=8, weather=LINKS), RACE_TYPES)
BUCKET_TYPES = [ALWAYS_WRITABLE, "race-strict"]

VIEWS = {
    "only the first knows that it has recovered": [(), (0,), (0,)],
    "only the first knows that it lags": [(0,), (), ()],
    "only a forwarding node sees the lag": [(), (), (0,)],
    "each primary chooses itself": [(), (0,), (0, 1)],
}
"""For each primary, the positions in the preference list of the nodes that it considers lagging."""


@pytest.fixture(autouse=True)
def _freeze_lag_status(monkeypatch):
    monkeypatch.setattr(LagMonitor, "jobs", lambda _: {})


def set_views(world, key, views):
    primaries = world.node("n1").view.primaries(encode_key(key))
    for name, positions in zip(primaries, views, strict=True):
        lagging = world.node(name).view.lagging
        lagging.clear()
        lagging.update(primaries[position] for position in positions)
    return primaries


async def create(world, key, node, delay_s=0.0):
    await asyncio.sleep(delay_s)
    headers = {"Content-Type": "text/plain", "If-None-Match": "*"}
    return (
        await HttpPorts(world).ask(
            node, "PUT", f"{path_of(key)}?sloppy_condition=true", headers, b"x"
        )
    ).status


def race_outcomes(bucket_type, views):
    async def scenario(world):
        await world.start_all()
        outcomes = set()
        for number, delays_s in enumerate(product([0.0, 0.015, 0.04], repeat=3)):
            key = Key(bucket_type.encode(), b"b", b"k%d" % number)
            racers = zip(set_views(world, key, views), delays_s, strict=True)
            statuses = await asyncio.gather(*(create(world, key, *racer) for racer in racers))
            outcomes.add(tuple(sorted(statuses)))
        return outcomes

    return in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("bucket_type", BUCKET_TYPES)
@pytest.mark.parametrize("views", VIEWS)
def test_race_has_one_winner_when_nodes_disagree_about_which_are_lagging(bucket_type, views):
    outcomes = race_outcomes(bucket_type, VIEWS[views])
    if (bucket_type, views) == ("race-strict", "each primary chooses itself"):
        # A rival can begin its term while the winner's value is on its way, and then adopt that
        # value. The winner cannot know this, so its outcome is unknown.
        outcomes.discard((412, 412, 503))
    assert outcomes == {(204, 412, 412)}


@pytest.mark.parametrize("rule", ["_bypassed_primaries", "_grant_claim", "require_no_new_claim"])
@pytest.mark.usefixtures("without_terms")
def test_race_has_two_winners_when_a_rival_coordinator_check_is_disabled(monkeypatch, rule):
    monkeypatch.setattr(RivalCoordinators, rule, lambda *_: set())
    assert (204, 204, 412) in race_outcomes("race-strict", VIEWS["each primary chooses itself"])


@pytest.mark.parametrize("bucket_type", BUCKET_TYPES)
def test_write_does_not_wait_for_a_lagging_primary_with_slow_links(bucket_type):
    async def scenario(world):
        await world.start_all()
        key = Key(bucket_type.encode(), b"b", b"k")
        first, second, _ = set_views(world, key, [(0,)] * 3)
        for link in world.network.links_among(world.machines):
            if first in (link.source, link.target):
                link.base_s = 0.4
        await asyncio.sleep(3)
        assert world.peer_status(second, first) == "up"
        async with asyncio.timeout(0.3):
            assert await create(world, key, second) == 204

    in_world(1, OPTIONS, scenario)


def test_lagging_primary_leaves_the_term_to_a_sender_that_is_unaware_of_the_lag():
    async def scenario(world):
        await world.start_all()
        key = Key(b"race-strict", b"b", b"k")
        first, second, _ = set_views(world, key, VIEWS["only the first knows that it lags"])
        assert await create(world, key, second) == 204
        return [bool(world.node(n).terms.current_term(encode_key(key))) for n in (first, second)]

    assert in_world(1, OPTIONS, scenario) == [False, True]


def test_recovered_primary_waits_for_a_rival_that_is_still_sending_its_value(monkeypatch):
    record = LastConditionalWrites.record
    options = replace(OPTIONS, settings=replace(OPTIONS.settings, read_repair=False))

    async def scenario(world):
        async def put(node, delay_s, timeout_ms):
            await asyncio.sleep(delay_s)
            headers = {"Content-Type": "text/plain", "If-Match": read.headers["etag"]}
            path = f"{path_of(key)}?timeout={timeout_ms}&r=1&sloppy_condition=true"
            return (await HttpPorts(world).ask(node, "PUT", path, headers, node.encode())).status

        await world.start_all()
        key = Key(b"race-siblings", b"b", b"k")
        monkeypatch.setattr(LastConditionalWrites, "record", record)
        await create(world, key, "n1")
        read = await HttpPorts(world).ask("n1", "GET", path_of(key))
        first, second, rival = set_views(world, key, [(), (), (0, 1)])
        world.network.link(rival, first).base_s = 0.05  # so that a read ends without the rival

        def record_and_delay(*arguments):
            record(*arguments)
            for node in (first, second):
                world.network.streams(rival, node)[0].delay_s = lambda: 0.9

        monkeypatch.setattr(LastConditionalWrites, "record", record_and_delay)
        earlier = asyncio.create_task(put(rival, 0, 5000))
        return [await put(first, 0.2, 1200), await earlier]

    assert in_world(1, options, scenario) == [412, 204]
    monkeypatch.setattr(RivalCoordinators, "_are_primaries_healthy", lambda *_: False)
    assert in_world(1, options, scenario) == [204, 204]
