"""A node in a minority ends the watches that a proxy may be able to send to another node."""

import asyncio

import pytest

from dynamo.features.watches.http.handlers import may_be_proxied
from tests.simulation.support.watching import WatchConnection
from tests.simulation.watches.scene import BUCKET, play

pytestmark = pytest.mark.simulation


async def watch_through_proxy(node):
    return await WatchConnection.open(node, f"{BUCKET}/watch?key=k", headers="Via: 1.1 proxy\r\n")


def test_only_proxied_watches_of_a_minority_are_ended():
    async def story(scene):
        minority, majority = scene.others[0], scene.primaries[0]
        moved = await watch_through_proxy(minority)
        kept = [await watch_through_proxy(majority), await scene.watch(minority)]
        scene.cut_off(*scene.others)
        await asyncio.sleep(10)
        assert moved.closed.done()
        assert moved.events[-1]["ended"]
        await asyncio.sleep(60)
        assert not any(watch.closed.done() for watch in kept)

    play(story)


def test_watch_that_keeps_returning_is_served_and_is_ended_less_and_less_often():
    async def story(scene):
        node = scene.others[0]
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        now_s = scene.world.loop.time
        stays_s = []
        while sum(stays_s) < 150:
            opened_s = now_s()
            watch = await watch_through_proxy(node)
            await asyncio.wait_for(watch.closed, 45)
            assert watch.events_of("k")
            stays_s.append(now_s() - opened_s)
        assert len(stays_s) <= 13
        assert stays_s[0] < 6
        assert stays_s[-1] > 20
        watch = await watch_through_proxy(node)
        await scene.heal(60)
        assert not watch.closed.done()

    play(story)


@pytest.mark.parametrize(
    ("headers", "is_proxied"),
    [
        ({}, False),
        ({"Host": "N1:8098"}, False),
        ({"Host": "[::1]:8098"}, False),
        ({"Host": "n1:8080"}, True),
        ({"Host": "balancer:8098"}, True),
        ({"Host": "n1:port"}, True),
        ({"Host": "n1:8098", "X-Forwarded-For": "10.0.0.9"}, True),
    ],
)
def test_proxy_is_recognized_by_its_address_or_its_headers(headers, is_proxied):
    assert may_be_proxied(headers, frozenset({"n1", "::1"}), 8098) == is_proxied
