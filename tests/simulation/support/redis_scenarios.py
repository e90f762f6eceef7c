"""Scenarios that send Redis commands for one key to a three-node cluster."""

import asyncio

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Key
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

THREE = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_share=0))
KEY = Key(*DATABASES[0], b"k")


def story(options=THREE, *, merges=False, **more):
    """Runs a story in a started world. It gets the primaries of `KEY` too.

    With `merges`, the database of `KEY` merges concurrent commands instead of ordering them.
    """

    def run(steps):
        async def scenario(world):
            await world.start_all()
            if merges:
                sloppy = {"sloppy_quorum": True}
                await world.call(
                    "n1", lambda node: node.bucket_properties.change(DATABASES[0], sloppy)
                )
            await steps(world, *primaries(world.node("n1"), KEY))

        in_world(1, options, scenario, **more)

    return run


async def run_command(world, node, command):
    [reply] = await redis(world, node, command)
    return reply


def cut_off(world, side):
    for node in side:
        for other in sorted(set(world.names) - set(side)):
            world.network.cut(node, other, Cut.REFUSE)
            world.network.cut(other, node, Cut.REFUSE)


async def paused_in_its_read(world, first, command):
    """Begin a command at `first`, and pause that node until the others take it for down."""
    task = asyncio.create_task(run_command(world, first, command))
    await asyncio.sleep(0.0001)
    world.pause(first)
    others = [world.node(name) for name in world.names if name != first]
    await until(lambda: all(first not in node.view.reachable for node in others), within_s=10)
    return task
