"""A watch within one group depends only on that group's nodes."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from dynamo.features.watches.api.moves import FIRST_WAIT_S
from dynamo.features.watches.api.service import REGISTRATION_S_MAX, WatchService
from tests.simulation.support.watching import WatchConnection
from tests.simulation.watches.scene import BUCKET, play

pytestmark = pytest.mark.simulation

SYNCED = {"synced": True}
HEARTBEAT = {"unreachable": []}


def keys_in(watch):
    return sorted(event["key"] for event in watch.events if "key" in event)


def notices_in(watch):
    return [one for one in watch.events if "key" not in one and one != HEARTBEAT]


def test_group_selects_its_keys_and_combines_with_bounds():
    expected = {
        "group=k": ["k", "k:1", "k:2"],
        "group=k&start=k:2": ["k:2"],
        "prefix=k:&group=k": ["k:1", "k:2"],
        "group=k&prefix=j": [],
        "group=k&prefix=k2:": [],
        "prefix=k": ["k", "k2:1", "k:1", "k:2"],
    }

    async def story(scene):
        earlier = {query: await scene.watch("n1", query) for query in expected}
        for name in ("j:1", "k", "k2:1", "k:1", "k:2"):
            await scene.put("n2", "v", name)
        for query, keys in expected.items():
            for watch in (earlier[query], await scene.watch("n3", query)):
                assert (keys_in(watch), notices_in(watch)) == (keys, [SYNCED]), query
        for query in ("group=k:1", "group=k&key=k"):
            assert (await scene.watch("n1", query)).closed.done()

    play(story, group_separator=":")


@pytest.mark.parametrize("query", ["group=k", "prefix=k:", "start=k:0&end=k:9"])
def test_silent_nodes_of_other_groups_neither_delay_nor_degrade_it(query):
    async def story(scene):
        node = scene.primaries[0]
        await scene.put(node, "a", "k:1")
        scene.cut_off(*scene.others, mode=Cut.DROP)
        watch = await WatchConnection.open(node, f"{BUCKET}/watch?{query}")
        await asyncio.sleep(REGISTRATION_S_MAX / 2)
        assert notices_in(watch) == [SYNCED]
        await asyncio.sleep(5)
        await scene.put(node, "b", "k:2")
        await scene.heal()
        assert keys_in(watch) == ["k:1", "k:2"]
        assert notices_in(watch) == [SYNCED]

    play(story, group_separator=":")


def test_side_without_primaries_shows_its_writes_and_says_so():
    async def story(scene):
        await scene.put("n1", "before", "k:1")
        scene.cut_off(*scene.others)
        await asyncio.sleep(3)
        await scene.put(scene.others[0], "hinted", "k:2")
        watch = await scene.watch(scene.others[1], "group=k")
        await scene.put(scene.others[0], "live", "k:3")
        assert keys_in(watch) == ["k:2", "k:3"]
        assert {"synced": True, "partial": True, "primaries": 0} in watch.events
        assert {"unreachable": sorted(scene.primaries)} in watch.events
        await scene.heal(5)
        assert watch.history_of("k:1") == [["before"]]
        assert [event for event in watch.events if "synced" in event][-1] == SYNCED

    play(story, group_separator=":")


def test_proxied_watch_moves_only_from_the_side_with_a_minority_of_its_group():
    async def story(scene):
        via = "Via: proxy\r\n"
        path = f"{BUCKET}/watch?group=k"
        watch = await WatchConnection.open(scene.primaries[0], path, headers=via)
        scene.cut_off(*scene.primaries[:2])
        await asyncio.sleep(4 * FIRST_WAIT_S)
        assert notices_in(watch)[-1] == {"unreachable": [scene.primaries[2]]}
        scene.cut_off(scene.primaries[0])
        await asyncio.sleep(8 * FIRST_WAIT_S)
        assert watch.events[-1]["ended"]

    play(story, group_separator=":")


def test_deleted_keys_are_forgotten_while_nodes_of_other_groups_are_down():
    async def story(scene):
        node = scene.primaries[0]
        scene.cut_off(*scene.others)
        await scene.watch(node, "group=k")
        for number in range(5):
            await scene.put(node, "v", f"k:{number}")
            await scene.ask(node, "DELETE", f"keys/k:{number}")
        await asyncio.sleep(6)
        metrics = scene.world.machines[node].api.installed[WatchService].metrics()
        assert next(one for one in metrics if one.name == "watched_keys").read() == 0

    play(story, group_separator=":")
