"""Channels are replicated to another region only if both regions share them."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from dynamo.core.regions.channels import ChannelSharing
from dynamo.errors import BadRequest
from dynamo.features.regions.commands.region_status import region_problem_messages
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.pubsub import counted, publish, subscribed, texts
from tests.simulation.support.sockets import RedisSocket

pytestmark = pytest.mark.slow


async def share(globe, *at, prefix="c", among=("eu", "us")):
    asked = ChannelSharing(prefix=prefix, among=[*among])
    for name in at:
        await globe.operate(name, lambda it: it.share_channels(asked))
    await asyncio.sleep(3)


def test_only_configured_channels_are_replicated_once_and_in_order():
    async def story(globe):
        await globe.link("eu", "us", "asia")
        eu, us, asia = (globe.worlds[name] for name in ("eu", "us", "asia"))
        await share(globe, "eu")
        await share(globe, "us", among=("eu", "us", "asia"))
        await share(globe, "asia", among=("us", "asia"))
        sockets = [await subscribed(world, node) for world in (eu, us) for node in world.names]
        others = [await subscribed(asia, "asia1"), await subscribed(us, "us1", "resident")]
        await RedisSocket(eu, "eu2").ask("PSUBSCRIBE", "resident*")
        publisher, sent = RedisSocket(eu, "eu1"), [f"shared {number}" for number in range(30)]
        for text in sent:
            await publisher.pipeline(("PUBLISH", "c", text), ("PUBLISH", "resident", "private"))
        await asyncio.sleep(1)
        assert [*map(texts, sockets)] == [sent] * 6
        assert not any(map(texts, others))
        crossed = b"".join(globe.streams)
        assert [crossed.count(one) for one in (b"shared 29", b"resident", b"private")] == [1, 0, 0]

    on_globe(story)


def test_channel_replication_enabled_in_only_one_region_is_inactive_and_reported():
    async def story(globe):
        await globe.link("eu", "us")
        eu, socket = globe.worlds["eu"], await subscribed(globe.worlds["us"], "us2")
        for mistake in ({"prefix": "c*"}, {"among": ()}, {"among": ["us"]}, {"among": ["eu", "x"]}):
            with pytest.raises(BadRequest):
                await share(globe, "eu", **mistake)
        await share(globe, "eu")
        await publish(eu, "eu2", "one-sided")
        assert "us does not replicate" in region_problem_messages(await globe.status("eu"))[0]
        await share(globe, "us")
        await publish(eu, "eu2", "shared")
        assert not region_problem_messages(await globe.status("eu"))
        await share(globe, "eu", among=())
        await publish(eu, "eu2", "ended")
        await asyncio.sleep(1)
        assert texts(socket) == ["shared"]

    on_globe(story)


def test_outage_drops_messages_without_blocking_publishers():
    async def story(globe):
        await globe.link("eu", "us")
        await share(globe, "eu", "us")
        eu, socket = globe.worlds["eu"], await subscribed(globe.worlds["us"], "us2")
        globe.cut("eu", "us", Cut.STALL)
        for _ in range(8):
            async with asyncio.timeout(0.03):
                await publish(eu, "eu1", "lost")
            await asyncio.sleep(1)
        globe.heal("eu", "us")
        await asyncio.sleep(8)
        await publish(eu, "eu1", "healed")
        await asyncio.sleep(1)
        assert texts(socket) == ["healed"]
        assert counted(eu, "eu1", "region_messages_dropped") == 8

    on_globe(story)
