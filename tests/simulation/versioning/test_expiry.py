"""Expiry on complete nodes, with outages, clock skew, collection and touches."""

import asyncio
import contextlib
import random
from dataclasses import replace

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import encode_key
from dynamo.core.support.metrics import values_by_name
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.tables import Table
from tests.planted import expiry_bugs
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import holders
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

HASTY = WorldOptions(
    partitions=8,
    cluster=ClusterConfig(stragglers_s_max=1.0),
    settings=replace(WorldOptions().settings, replica_timeout_s=1.0),
)
NO_HINTS = replace(HASTY, settings=replace(HASTY.settings, hinted_handoff=False))
KEY = key_of("k")
YEAR_MS = 365 * 86_400_000
COLLECTED_S = 40.0


async def put(world, at, body, key=KEY, **options):
    asked = RequestOptions(**options)
    await world.ask(
        at, lambda api: api.objects.put(key, Value(body=body), None, asked, RequestScope(5.0))
    )


async def shown(world, at, r=2):
    view = await world.ask(
        at, lambda api: api.objects.get(KEY, RequestOptions(r=r), RequestScope(5.0))
    )
    return [value.body for _, value in view.values if not value.deleted]


def rows(world, table):
    return sum(machine.disk.count(table) for machine in world.machines.values())


def test_expired_keys_are_collected_without_writes_or_repairs():
    async def scenario(world):
        await world.start_all()
        for number in range(20):
            await put(world, "n1", b"v", key_of(f"k{number}"), ttl_s=3, w=3)
        await put(world, "n1", b"v", ttl_s=3, w=3)
        actors = world.node("n1").stores.merged_copy_and_hints(encode_key(KEY)).entries.keys()
        before = world.sum_counters()
        await until(lambda: not rows(world, Table.OBJECTS), within_s=COLLECTED_S, every_s=0.5)
        await asyncio.sleep(0.5)
        counted = world.sum_counters() - before
        assert (counted["expired_keys_collected"], rows(world, Table.EXPIRIES)) == (21, 0)
        assert not counted.keys() & {"vnode_puts", "read_repairs", "exchange_keys_pulled"}
        await put(world, "n1", b"again", w=3)
        assert (
            world.node("n1").stores.merged_copy_and_hints(encode_key(KEY)).entries.keys() == actors
        )

    in_world(1, HASTY, scenario)


@pytest.mark.parametrize("bug", [None, expiry_bugs.drops_by_time])
def test_node_down_longer_than_ttl_does_not_resurrect_old_value(bug):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", b"old", w=3)
        world.crash("n3")
        await put(world, "n1", random.Random(1).randbytes(300), ttl_s=1)
        await asyncio.sleep(12)
        waiting = world.node("n2").maintenance.expired.waiting
        await world.start_all()
        return waiting, await shown(world, "n3", r=3)

    with (bug or contextlib.nullcontext)():
        waiting, values = in_world(1, NO_HINTS, scenario)
    if bug:
        assert values == [b"old"]
    else:
        assert (values, waiting.keys, waiting.size_bytes // 100) == ([], 1, 3)
        assert waiting.obstacle.startswith("n3")


@pytest.mark.parametrize("skew_ms", [30_000, YEAR_MS, -YEAR_MS])
def test_one_skewed_clock_does_not_affect_ttl_even_after_restart(skew_ms):
    async def scenario(world):
        await world.start_all()
        world.crash("n1")
        world.set_clock("n1", skew_ms)
        await world.start("n1")
        await world.call("n1", lambda node: node.wait_until_joined())
        await put(world, "n1", b"v", ttl_s=1, w=3)
        await asyncio.sleep(0.9)
        assert [await shown(world, at) for at in world.names] == [[b"v"]] * 3
        await asyncio.sleep(0.2)
        assert [await shown(world, at) for at in world.names] == [[]] * 3
        offset_s = values_by_name(world.node("n1").metrics)["clock_offset_seconds"]
        assert offset_s == pytest.approx(skew_ms / 1000, abs=0.1)

    in_world(1, HASTY, scenario)


def test_touch_through_node_that_missed_the_write_waits_for_repair():
    async def scenario(world):
        await world.start_all()
        world.crash("n3")
        await put(world, "n1", b"v", ttl_s=20)
        await world.start_all()
        assert "n3" not in holders(world, KEY)
        asked = RequestOptions(ttl_s=0.5)
        assert await world.ask("n3", lambda api: api.objects.touch(KEY, asked, RequestScope(5.0)))
        assert await shown(world, "n2") == [b"v"]
        await asyncio.sleep(0.5)
        assert await shown(world, "n2") == []

    settings = replace(NO_HINTS.settings, anti_entropy=False)
    in_world(1, replace(NO_HINTS, settings=settings), scenario)
