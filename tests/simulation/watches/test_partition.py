"""Watches on the two sides of a network partition diverge, and then show the same siblings."""

import asyncio
from unittest.mock import patch

import pytest

from dynamo.core import watch_limits as limits
from tests.simulation.watches.scene import play

pytestmark = [pytest.mark.simulation, pytest.mark.core]


def test_watches_work_on_both_sides_of_a_partition_and_then_converge():
    async def story(scene):
        left, right = scene.primaries, scene.others
        watches = [await scene.watch(side[0]) for side in (left, right)]

        scene.cut_off(*right)
        await asyncio.sleep(2)
        await scene.put(left[1], "milk")
        await scene.put(right[1], "tea")
        assert [watch.history_of("k") for watch in watches] == [[[], ["milk"]], [[], ["tea"]]]
        assert watches[1].events_of("k")[-1]["primaries"] == 0
        for watch, other_side in zip(watches, (right, left), strict=True):
            assert {"unreachable": sorted(other_side)} in watch.events

        await scene.heal()
        for watch in watches:
            assert watch.history_of("k")[2:] == [["milk", "tea"]]
            assert [one for one in watch.events if "unreachable" in one][-1] == {"unreachable": []}

    play(story)


def test_later_watch_of_a_prefix_says_that_only_stand_ins_lack_a_key():
    async def story(scene):
        await scene.put(scene.primaries[0], "a")
        await scene.watch(scene.others[0], "prefix=")
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        watch = await scene.watch(scene.others[0], "prefix=")
        # The earlier listing was complete, so a client would take silence for a deletion.
        assert watch.events[-1] == {"synced": True}
        assert [event["primaries"] for event in watch.events_of("k")] == [0]
        await scene.heal()
        assert watch.history_of("k") == [[], ["a"]]

    play(story)


def test_key_that_stand_ins_lack_is_confirmed_as_deleted_after_healing():
    async def story(scene):
        await scene.put(scene.primaries[0], "a")
        await scene.watch(scene.others[0], "prefix=")
        scene.cut_off(*scene.others)
        await asyncio.sleep(2)
        watch = await scene.watch(scene.others[0], "prefix=")
        await scene.ask(scene.primaries[0], "DELETE", "keys/k")
        await asyncio.sleep(20)
        await scene.heal(10)
        assert [event.get("primaries") for event in watch.events_of("k")] == [0, None]

    play(story)


def test_hints_of_deleted_and_expired_keys_do_not_count_towards_the_limit_of_a_new_prefix():
    async def story(scene):
        absent, entry, _ = scene.primaries
        await scene.world.stop(absent)
        for number in range(10):
            await scene.put(entry, "a", f"expired{number}", "?ttl_s=1")
            await scene.put(entry, "a", f"deleted{number}")
            await scene.ask(entry, "DELETE", f"keys/deleted{number}")
        await asyncio.sleep(2)
        watch = await scene.watch(entry, "prefix=")
        await asyncio.sleep(1)
        assert [event for event in watch.events if "unreachable" not in event] == [{"synced": True}]

    with patch.object(limits, "RANGE_KEYS_MAX", 1):
        play(story)
