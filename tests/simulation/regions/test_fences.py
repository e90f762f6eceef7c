"""A region that was restored or is refused does not serve its shared buckets."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.datatypes.operations import SetText
from dynamo.core.regions.changes import CardRequest, ShareRequest
from dynamo.errors import BadRequest, NotReady
from tests.simulation.regions.globe import CARTS, cart, on_globe, options_of, redis
from tests.simulation.regions.stories import a_region_returns_on_old_disks
from tests.simulation.support.restoring import detach
from tests.simulation.swarm.regions.clients import RESIDENT

pytestmark = pytest.mark.simulation

KEY = cart("k")
CALM = options_of(10.0)


async def restart(globe, name, *, detached=False):
    world = globe.worlds[name]
    for machine in world.names:
        await world.stop(machine)
        if detached:
            detach(world, machine)
    await world.start_all()


async def fenced(globe, name, why):
    world = globe.worlds[name]
    await until(lambda: all(one.view.regions.fenced for one in world.running_nodes()), within_s=10)
    for machine in world.names:
        with pytest.raises(NotReady, match=why):
            await globe.put(machine, KEY, "would never cross")
        with pytest.raises(NotReady, match=why):
            await globe.shown(machine, KEY)
    assert why in (await globe.status(name)).fenced[0]
    verdict = (await world.call(world.names[0], lambda node: node.reports.health())).verdict
    assert verdict.tone == "bad"
    await globe.put(world.names[0], RESIDENT[0], "stays here anyway")


@pytest.mark.slow
def test_restored_region_is_fenced_until_replication_is_reconfigured():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="us")
        await globe.share("eu", "us")
        await globe.put("us1", KEY, "before")
        await globe.wait("us", "eu")
        await restart(globe, "us", detached=True)
        await restart(globe, "us")
        await fenced(globe, "us", "backup or clone of us, which shared it with eu")
        with pytest.raises(NotReady, match="rejects reads and writes"):
            await globe.update("us1", redis("lock"), SetText(b"me", only_if="missing"))
        with pytest.raises(NotReady, match="rejects reads and writes"):
            await globe.delete("us2", KEY)
        await asyncio.sleep(3)
        assert "a backup or clone" in (await globe.status("eu")).regions[0].problem

        await globe.turn("eu", "us", "removed")
        globe.cards["us"] = await globe.operate(
            "us", lambda it: it.make_region_card(CardRequest(name="us"))
        )
        await globe.link("eu", "us")
        with pytest.raises(BadRequest, match="unshare it by that name first"):
            await globe.share("eu", "us", at=["us"])
        await globe.operate("us", lambda it: it.share(ShareRequest(bucket_type=CARTS)))
        assert await globe.shown("us2", KEY) == {"before"}
        await globe.delete("us2", KEY)
        await globe.collected(KEY, "us", within_s=120)
        await globe.share("eu", "us")
        assert await globe.shown("us2", KEY) == {"before"}
        assert len((await globe.status("us")).fenced) == 1

    on_globe(story, options_of(2.0))


def test_removed_region_stays_fenced_until_it_removes_its_peer():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.turn("eu", "us", "paused")
        await asyncio.sleep(3)
        await globe.put("us1", KEY, "crosses after the pause")
        await globe.turn("eu", "us", "removed")
        await fenced(globe, "us", "eu has removed us")
        globe.cut("eu", "us")
        await restart(globe, "us")
        await fenced(globe, "us", "eu has removed us")
        await globe.put("eu1", KEY, "eu goes on")
        await globe.turn("us", "eu", "removed")
        await globe.put("us2", KEY, "alone")

    on_globe(story, CALM)


@pytest.mark.slow
@pytest.mark.parametrize("paused_by", [None, "eu", "us"])
def test_region_on_stale_disks_is_fenced(paused_by):
    async def story(globe):
        await a_region_returns_on_old_disks(globe, paused_by=paused_by)
        await fenced(globe, "us", "us runs on disks from the past")
        await globe.put("eu1", KEY, "eu goes on")

    on_globe(story)


@pytest.mark.slow
def test_departing_region_does_not_fence_remaining_two():
    async def story(globe):
        await globe.link("eu", "us", "asia")
        await globe.share("eu", "us", "asia")
        for name in ("eu", "us"):
            await globe.turn("asia", name, "removed")
        await asyncio.sleep(4)
        await globe.put("eu1", KEY, "crosses to us")

    on_globe(story, CALM)


@pytest.mark.slow
def test_delayed_handshake_with_old_rollback_counter_does_not_fence_region():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        eu1, us1 = globe.worlds["eu"].node("eu1"), globe.worlds["us"].node("us1")
        for number in range(40):  # their collection raises the rollback counters
            await globe.put("eu2", cart(f"k{number}"), "v", ttl_s=1 + number)
        await until(lambda: us1.view.regions.rollback_counters.own > 1, within_s=30)
        for _ in range(6):
            globe.cut("eu", "us", Cut.REFUSE)
            globe.held["eu1"] = []
            globe.heal("eu", "us")
            await asyncio.sleep(2.5)
            globe.release("eu1")
            for _ in range(40):
                await asyncio.sleep(0.05)
                assert not eu1.view.regions.fenced

    on_globe(story)
