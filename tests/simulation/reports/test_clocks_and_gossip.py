"""Node names in key clocks, and the gossip report, across a network partition."""

import asyncio
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

CARTS = Bucket(b"default", b"carts")
ANN = Key(*CARTS, b"ann")


async def split(world, side):
    for one, other in product(side, sorted({*world.names} - {*side})):
        world.network.cut(one, other, Cut.DROP)
        world.network.cut(other, one, Cut.DROP)
    await asyncio.sleep(5)


async def heal(world):
    world.network.heal_all()
    await world.wait_until_healthy()
    await asyncio.sleep(10)


def put(world, node, body, at_ms):
    value = Value(body=body, modified_at_ms=at_ms)
    return world.ask(node, lambda api: api.objects.put(ANN, value, {}, NO_OPTIONS, RequestScope(5)))


async def clocks(api):
    return api.admin.key_clocks_report(ANN, await api.objects.get(ANN, NO_OPTIONS, RequestScope(5)))


def test_vector_clock_report_identifies_removed_and_restarted_nodes():
    async def scenario(world):
        await world.start_all()
        latest = {"allow_mult": False}
        await world.call("n1", lambda node: node.bucket_properties.change(CARTS, latest))
        await asyncio.sleep(5)
        place = await world.ask("n1", lambda api: api.admin.locate_key(ANN))
        primary, (stand_in, asked) = place.primaries[0].node, (one.node for one in place.stand_ins)
        await split(world, [stand_in, asked])
        await put(world, stand_in, b"milk", at_ms=1)
        await put(world, primary, b"tea", at_ms=2)
        await heal(world)
        seen = await world.ask(asked, clocks)
        assert [(one.body, one.named_dot.name) for one in seen.siblings] == [(b"tea", primary)]
        assert [(one.body, one.named_dot.name) for one in seen.hidden] == [(b"milk", stand_in)]

        world.crash(primary)
        await world.start_all()
        await put(world, primary, b"rice", at_ms=3)
        world.crash(stand_in)
        await world.ask(asked, lambda api: api.cluster.removal.remove(stand_in, even_if_up=True))
        clock = (await world.ask(asked, lambda api: api.admin.key_copies_report(ANN))).clock
        assert sorted(dot.node for dot in clock) == sorted([primary, primary, stand_in])
        assert len({dot.name for dot in clock}) == 3

    in_world(1, WorldOptions(nodes=5), scenario)


def test_gossip_report_shows_change_learned_after_partition_heals():
    async def scenario(world):
        async def heard(node):
            each = await world.ask(node, lambda api: api.admin.cluster_reports["each/gossip"]())
            return each[node], [one for one in each[node].changes if "carts" in one.text]

        await world.start_all()
        await split(world, ["n3"])
        await world.call("n1", lambda node: node.bucket_properties.change(CARTS, {"r": 1}))
        (near, [made]), (far, unheard) = await heard("n1"), await heard("n3")
        assert (made.learned_from, unheard, near.digest == far.digest) == (None, [], False)
        assert [one.opinion == "up" for one in far.members] == [False, False, True]
        assert 0 < far.now_ms - far.members[0].since_ms < 5000

        await heal(world)
        _, [learned] = await heard("n3")
        assert (learned.id, learned.learned_from in ("n1", "n2")) == (made.id, True)
        assert learned.learned_at_ms >= far.now_ms

        await world.stop("n3")
        await world.start_all()
        assert (await heard("n3"))[1] == []  # what it reads from its disk is no news

    in_world(1, WorldOptions(), scenario)


def test_peer_status_is_up_while_peer_is_reachable():
    async def scenario(world):
        await world.start_all()
        world.network.cut("n1", "n3", Cut.DROP)
        node = world.node("n1")
        async with asyncio.timeout(10):
            while "n3" in node.view.reachable:
                assert node.links.heartbeats.peer_status("n3") == "up"
                await asyncio.sleep(0.002)
        assert node.links.heartbeats.peer_status("n3") == "suspect"

    in_world(1, WorldOptions(), scenario)
