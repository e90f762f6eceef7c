"""Watches of ranges read only their own keys, and do not disturb others with the same scope."""

import asyncio

import pytest

from dynamo.features.watches.api.service import WatchService
from tests.simulation.watches.scene import play

pytestmark = pytest.mark.simulation


def keys_of(watch):
    return sorted({event["key"] for event in watch.events if "key" in event})


def test_range_reads_only_its_keys_and_outlives_another_of_its_scope():
    async def story(scene):
        for number in range(1, 6):
            await scene.put("n2", "old", f"m{number}")
        latest = await scene.watch("n1", "prefix=m&start=m4")
        earliest = await scene.watch("n1", "prefix=m&end=m1")
        assert (keys_of(latest), keys_of(earliest)) == (["m4", "m5"], ["m1"])
        metrics = scene.world.machines["n1"].api.installed[WatchService].metrics()
        assert [metric.read() for metric in metrics if metric.name == "watch_reads"] == [3]
        earliest.transport.close()
        await asyncio.sleep(1)
        for name in ("m3", "m4", "m6", "n"):
            await scene.put("n2", "new", name)
        await scene.ask("n2", "DELETE", "keys/m5")
        assert keys_of(latest) == ["m4", "m5", "m6"]
        assert [latest.history_of(name)[-1] for name in ("m5", "m6")] == [[], ["new"]]

    play(story)


def test_ranges_work_on_both_sides_of_a_partition_and_then_converge():
    async def story(scene):
        left, right = scene.primaries, scene.others
        scene.cut_off(*right)
        await asyncio.sleep(2)
        for side, value in ((left, "milk"), (right, "tea")):
            await scene.watch(side[0], "end=b")  # has the same scope
            for name in ("j", "k"):
                await scene.put(side[1], value, name)
        watches = [await scene.watch(side[0], "start=k") for side in (left, right)]
        assert [watch.history_of("k") for watch in watches] == [[["milk"]], [["tea"]]]
        await scene.heal()
        for watch in watches:
            assert (keys_of(watch), watch.history_of("k")[-1]) == (["k"], ["milk", "tea"])

    play(story)
