"""Stories in which a deleted value could come back between regions, or a write could be lost.

Each holds for the product, and fails for a wrong rule of `tests/planted/region_bugs.py`.
"""

import asyncio

import pytest
from msgspec.structs import replace

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.ids import encode_key
from dynamo.errors import BadRequest, NotReady
from tests.simulation.regions.globe import cart

KEY = cart("k")

COLLECTION_S = 25
"""Longer than a collection takes with `stragglers_s_max` 1."""


async def with_value(globe, *names):
    """Regions that share carts, and all hold "old"."""
    await globe.link(*names)
    await globe.share(*names)
    await globe.put("eu1", KEY, "old")
    nodes = sum(len(globe.worlds[name].names) for name in names)
    await until(lambda: len(globe.holders(KEY)) == nodes, within_s=5)


async def stays_gone(globe, *names):
    """The key is collected in these regions, and shows nothing then."""
    await globe.collected(KEY, *names)
    await asyncio.sleep(3)
    for name in names:
        assert await globe.shown(f"{name}1", KEY) == set()


async def deleted_during_a_cut(globe):
    await with_value(globe, "eu", "us")
    globe.cut("eu", "us")
    await globe.delete("eu1", KEY)
    await asyncio.sleep(COLLECTION_S + 10)
    assert await globe.shown("us1", KEY) == {"old"}
    globe.heal("eu", "us")
    await stays_gone(globe, "eu", "us")


async def replaced_by_what_expires_during_a_cut(globe):
    await with_value(globe, "eu", "us")
    globe.cut("eu", "us")
    await globe.put("eu1", KEY, "brief", (await globe.read("eu1", KEY))[1], ttl_s=2)
    await asyncio.sleep(COLLECTION_S + 10)
    globe.heal("eu", "us")
    await stays_gone(globe, "eu", "us")


async def deleted_while_a_replica_there_is_down(globe):
    await with_value(globe, "eu", "us")
    globe.worlds["us"].crash("us3")
    await globe.delete("eu1", KEY)
    await asyncio.sleep(COLLECTION_S + 10)
    await globe.worlds["us"].start_all()
    await stays_gone(globe, "eu", "us")


async def _deleted_behind_a_slow_link(globe, healed_after_s, *, is_queued=False):
    """One node of eu writes, and its own way to us is held up until the key may be collected."""
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    owner = globe.worlds["eu"].node("eu1").view.primaries(encode_key(KEY))[0]
    slow = max(name for name in globe.worlds["eu"].names if name != owner)
    await asyncio.sleep(2)
    globe.held[slow] = []
    await asyncio.sleep(6 if is_queued else 0)  # until it has noticed that
    await globe.put(slow, KEY, "old")
    await asyncio.sleep(0.1)
    await globe.delete(owner, KEY)
    ends_s = globe.loop.time() + healed_after_s
    await asyncio.sleep(0.5)
    await until(lambda: not globe.holders(KEY) or globe.loop.time() > ends_s, within_s=100)
    globe.release(slow)
    await asyncio.sleep(8)
    assert await globe.shown("us1", KEY) == set()


async def a_state_arrives_in_time_but_late(globe):
    await _deleted_behind_a_slow_link(globe, 9)


async def a_state_arrives_after_the_collection(globe):
    await _deleted_behind_a_slow_link(globe, 60)


async def a_key_is_queued_until_after_the_collection(globe):
    await _deleted_behind_a_slow_link(globe, 60, is_queued=True)


async def expired_only_by_the_clock_of_one_region(globe):
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    for name in globe.worlds["us"].names:
        globe.worlds["us"].set_clock(name, -600_000)
    await globe.put("eu1", KEY, "brief", ttl_s=2)
    await asyncio.sleep(COLLECTION_S + 10)
    assert await globe.shown("eu1", KEY) == set()
    assert await globe.shown("us1", KEY) == {"brief"}


async def removed_by_one_of_two_others(globe):
    await with_value(globe, "eu", "us", "asia")
    globe.cut("us", "asia")
    await globe.turn("eu", "asia", "removed")
    await globe.delete("eu1", KEY)
    await asyncio.sleep(COLLECTION_S)
    globe.heal("us", "asia")
    await asyncio.sleep(15)
    await globe.turn("us", "asia", "removed")
    await stays_gone(globe, "eu", "us")


async def a_removed_region_runs_on(globe):
    await with_value(globe, "eu", "us")
    globe.cut("eu", "us")
    await globe.turn("eu", "us", "removed")
    await globe.delete("eu1", KEY)
    await globe.collected(KEY, "eu")
    globe.heal("eu", "us")
    await asyncio.sleep(15)
    assert await globe.shown("eu1", KEY) == set()
    assert "eu has removed us" in (await globe.status("us")).regions[0].problem
    with pytest.raises(BadRequest, match="permanently removed"):
        await globe.operate("eu", lambda it: it.add_region(globe.cards["us"]))


async def _added_by_us_alone(globe):
    await with_value(globe, "eu", "us")
    await globe.link("eu", "us", "asia")
    await globe.share("eu", "us", "asia", at=["us", "asia"])


async def a_region_is_added_by_one_that_is_then_removed(globe):
    await _added_by_us_alone(globe)
    await asyncio.sleep(12)
    await globe.turn("eu", "us", "removed")
    await globe.delete("eu1", KEY)
    await globe.collected(KEY, "eu")
    await globe.turn("asia", "us", "removed")
    assert not globe.holders(KEY, ["asia"])
    await globe.share("eu", "asia")
    assert await globe.shown("asia1", KEY) == set()


async def a_new_region_is_asked_before_it_is_filled(globe):
    await _added_by_us_alone(globe)
    context = (await globe.read("eu1", KEY))[1]
    with pytest.raises(NotReady, match="initial sync"):
        await globe.shown("asia1", KEY)
    with pytest.raises(NotReady, match="initial sync"):
        await globe.delete("asia1", KEY, context)
    await globe.share("eu", "us", "asia")
    assert await globe.shown("asia1", KEY) == {"old"}


async def deleted_in_a_pause(globe):
    """What was written before the pause waits for its end. What was written in it does not."""
    await with_value(globe, "eu", "us")
    await globe.turn("eu", "us", "paused")
    await asyncio.sleep(3)
    await globe.delete("eu1", KEY)
    await globe.put("eu1", cart("brief"), "brief", ttl_s=1)
    await globe.touch("eu2", cart("brief"), 2)
    await globe.put("eu1", cart("lasting"), "lasting")
    await globe.collected(cart("brief"))
    await asyncio.sleep(5)
    await globe.turn("eu", "us", "linked")
    await stays_gone(globe, "eu", "us")
    assert await globe.shown("us1", cart("lasting")) == {"lasting"}


async def written_before_all_regions_have_paused(globe):
    await globe.link("eu", "us", "asia")
    await globe.share("eu", "us", "asia")
    await globe.turn("eu", "asia", "paused")
    await asyncio.sleep(3)
    await globe.put("eu1", KEY, "old")
    await until(lambda: globe.holders(KEY, ["asia"]), within_s=20)  # by way of us
    await globe.turn("us", "asia", "paused")
    await globe.delete("eu1", KEY)
    await asyncio.sleep(COLLECTION_S)
    await globe.turn("eu", "asia", "linked")
    await globe.turn("us", "asia", "linked")
    await stays_gone(globe, "eu", "us", "asia")


async def the_queue_is_lost_in_a_crash(globe):
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    globe.cut("eu", "us")
    await globe.put("eu1", KEY, "new")
    globe.worlds["eu"].crash("eu1")
    globe.heal("eu", "us")
    await until(lambda: globe.holders(KEY, ["us"]), within_s=20, every_s=0.1)


async def two_nodes_write_at_once(globe):
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    await asyncio.gather(*(globe.put(at, KEY, at) for at in ("eu1", "eu2", "us1")))
    await globe.wait("eu", "us")
    assert await globe.shown("us2", KEY) == {"eu1", "eu2", "us1"}


async def a_removed_node_runs_on(globe):
    """It is cut off from its own region, which removes it, but still reaches the other one."""
    await with_value(globe, "eu", "us")
    eu = globe.worlds["eu"]
    without_it = replace(globe.cards["eu"], addresses=globe.cards["eu"].addresses[:2])
    await globe.operate("us", lambda it: it.add_region(without_it))
    for other in ("eu1", "eu2"):
        globe.network.cut("eu3", other, Cut.REFUSE)
        globe.network.cut(other, "eu3", Cut.REFUSE)
    await asyncio.sleep(5)
    await eu.call("eu1", lambda node: node.removal.remove("eu3", even_if_up=True))
    await globe.delete("eu1", KEY)
    await until(lambda: globe.holders(KEY) == ["eu3"], within_s=90, every_s=0.1)
    await asyncio.sleep(15)
    assert await globe.shown("us1", KEY) == set()


async def a_region_returns_on_old_disks(globe, *, paused_by=None):
    await with_value(globe, "eu", "us")
    us = globe.worlds["us"]
    snapshots = [(one.disk.copy(), one.lineage.copy()) for one in us.machines.values()]
    await globe.delete("eu1", KEY)
    await globe.collected(KEY)
    for machine, snapshot in zip(us.machines.values(), snapshots, strict=True):
        us.crash(machine.name)
        machine.disk, machine.lineage = snapshot
    if paused_by == "eu":
        await globe.turn("eu", "us", "paused")
    if paused_by == "us":
        globe.cut("eu", "us")
    await us.start_all()
    if paused_by == "us":
        await globe.turn("us", "eu", "paused")
        for machine in us.names:
            await us.stop(machine)
        globe.heal("eu", "us")
        await us.start_all()
    await asyncio.sleep(15)
    assert await globe.shown("eu1", KEY) == set()
    if paused_by:
        return
    assert "us runs on disks from the past" in (await globe.status("eu")).regions[0].problem


async def a_large_state_crosses_until_after_the_collection(globe):
    """A node of eu sends an old value in pieces, and others have it deleted meanwhile."""
    await globe.link("eu", "us")
    await globe.share("eu", "us")
    await globe.wait("eu", "us")
    globe.narrow("eu", "us", 200_000)
    await globe.put("eu1", KEY, "old" * 2_000_000)
    await asyncio.sleep(3)
    await globe.delete("us1", KEY, (await globe.read("eu1", KEY))[1])
    for _ in range(80):
        await asyncio.sleep(0.5)
        assert await globe.shown("us1", KEY) == set()
    await stays_gone(globe, "eu", "us")
