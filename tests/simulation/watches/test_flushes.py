"""A watch on a node that learns of a flush only during a read."""

import asyncio

import pytest

from chaos.simulation.links import Cut
from tests.simulation.watches.scene import play

pytestmark = pytest.mark.simulation


def test_read_that_spans_a_flush_does_not_repeat_an_event():
    async def story(scene):
        watching = scene.others[0]
        watch = await scene.watch(watching)
        # The watching node's own calls hang, but it still answers those of its peers.
        streams = [scene.world.network.streams(watching, peer)[1] for peer in scene.world.names]
        for stream in streams:
            scene.world.network.cut_stream(stream, Cut.STALL)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(scene.watch(watching))
            await asyncio.sleep(0.01)
            await scene.ask(scene.primaries[0], "POST", "flush")
            await scene.put(scene.primaries[0], "a")
            for stream in streams:
                scene.world.network.cut_stream(stream, None)
        await asyncio.sleep(1)
        assert watch.history_of("k") == [[], ["a"]]

    play(story, sloppy_quorum=False)
