"""Regions whose disks fill up while their link is cut."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.world import until
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Remove, SetText, Touch
from dynamo.core.ids import Bucket
from dynamo.errors import OutOfSpace
from tests.simulation.regions.globe import CARTS, cart, on_globe, options_of, redis

pytestmark = pytest.mark.simulation

ALONE = options_of(nodes=2)
FULL = ["failed to store a write"]
LARGE = make_incompressible_text(1000).encode()


def disks(globe, *regions):
    return [one.disk for name in regions for one in globe.worlds[name].machines.values()]


@pytest.mark.slow
@pytest.mark.parametrize("text", ["v", LARGE.decode()], ids=["small", "large"])
def test_regions_with_full_disks_collect_expired_keys_after_link_heals(text):
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        globe.cut("eu", "us")
        for disk in disks(globe, "eu", "us"):
            disk.bytes_max = disk.held_bytes + 4000 + 10 * len(text)
        for at in ("eu1", "us1"):
            with suppress(OutOfSpace):
                for number in range(1000):
                    await globe.put(at, cart(f"{at}:{number}"), text, ttl_s=1)
        for disk in disks(globe, "eu", "us"):
            disk.bytes_max = disk.held_bytes
        globe.heal("eu", "us")
        nodes = [node for world in globe.worlds.values() for node in world.running_nodes()]
        await until(
            lambda: not any(node.stores.deleted.expiring.entry_count for node in nodes),
            within_s=180,
            every_s=1,
        )
        for at in ("eu1", "us1"):
            await globe.put(at, cart("new"), "v")

    on_globe(story, ALONE, excused=FULL)


@pytest.mark.slow
def test_expired_set_is_kept_while_other_region_is_unreachable():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="each")
        await globe.update("eu1", redis("k"), Add(Kind.SET, (b"removed", LARGE)))
        await globe.wait("eu", "us")
        globe.cut("eu", "us")
        await globe.update(
            "eu1", redis("k"), Remove(Kind.SET, (b"removed",)), Touch(None, ttl_ms=1000)
        )
        await globe.update("us1", redis("k"), Add(Kind.SET, (b"added",)), Touch(None, ttl_ms=10**6))
        for disk in disks(globe, "eu"):
            disk.full = True
        await asyncio.sleep(20)
        for disk in disks(globe, "eu"):
            disk.full = False
        globe.heal("eu", "us")
        await asyncio.gather(globe.wait("eu", "us"), globe.wait("us", "eu"))
        for at in ("eu1", "us1"):
            assert (await globe.content(at, redis("k"))).value == sorted([b"added", LARGE])

    on_globe(story, ALONE, excused=FULL)


@pytest.mark.slow
def test_region_with_fast_clocks_does_not_reclaim_live_value():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        eu = globe.worlds["eu"]
        for name in eu.names:
            eu.set_clock(name, 60_000)
        await asyncio.sleep(10)
        await globe.put("us1", cart("k"), LARGE.decode(), ttl_s=20)
        await globe.wait("us", "eu")
        for disk in disks(globe, "eu"):
            disk.full = True
        await asyncio.sleep(10)
        assert await globe.shown("us1", cart("k")) == {LARGE.decode()}
        await until(lambda: eu.sum_counters()["expired_keys_replaced"], within_s=30)

    settings = replace(ALONE.settings, tombstone_collection=False)  # or that comes first
    on_globe(story, replace(ALONE, settings=settings), excused=FULL)


def test_eviction_applies_in_all_regions():
    types = {CARTS: {"eviction": "allkeys-random"}}

    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.put("us1", cart("k"), LARGE.decode())
        await globe.wait("us", "eu")
        disks(globe, "eu")[0].full = True
        await until(lambda: globe.worlds["eu"].sum_counters()["evicted_keys"], within_s=20)
        await globe.wait("eu", "us")
        assert await globe.shown("us1", cart("k")) == set()

    on_globe(story, replace(ALONE, cluster=replace(ALONE.cluster, bucket_types=types)))


@pytest.mark.parametrize("ttl_ms", [1000, None])
@pytest.mark.slow
def test_eviction_hides_older_concurrent_value_and_allows_recreation(ttl_ms):
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="each")
        cache, evicts = Bucket(b"redis", b"0"), {"eviction": "allkeys-random"}
        eu = globe.worlds["eu"]
        await eu.call("eu1", lambda node: node.bucket_properties.change(cache, evicts))
        globe.cut("eu", "us")
        await globe.update("us1", redis("k"), SetText(b"older"))
        await globe.update("eu1", redis("k"), SetText(LARGE, ttl_ms=ttl_ms))
        await asyncio.sleep(3)
        for disk in disks(globe, "eu"):
            disk.full = True
        await until(
            lambda: all(node.stores.deleted.entry_count for node in eu.running_nodes()), within_s=20
        )
        for disk in disks(globe, "eu"):
            disk.full = False
        globe.heal("eu", "us")
        await asyncio.gather(globe.wait("eu", "us"), globe.wait("us", "eu"))
        assert [await globe.content(at, redis("k")) for at in ("eu1", "us1")] == [None, None]
        await globe.update("us1", redis("k"), SetText(b"anew"))
        await globe.wait("us", "eu")
        assert (await globe.content("eu1", redis("k"))).value == b"anew"

    on_globe(story, ALONE, excused=FULL)
