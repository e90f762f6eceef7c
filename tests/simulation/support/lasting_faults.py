"""Puts a healthy simulated cluster into a lasting state that all its nodes know about.

Each function returns the nodes that clients should use.
"""

import asyncio

from chaos.simulation.world import until
from dynamo.node.streaming.new_replicas import IncomingPartitionCopier
from tests.simulation.support.sides import split


async def healthy(world):
    return world.names


async def down(world):
    world.crash("n3")
    await _until_others_agree(world, lambda view: "n3" not in view.reachable)
    return _without_n3(world)


async def lagging(world):
    for name in _without_n3(world):
        world.network.link(name, "n3").base_s = 0.35
        world.network.link("n3", name).base_s = 0.35
    await _until_others_agree(world, lambda view: "n3" in view.lagging)
    return _without_n3(world)


async def partitioned(world):
    split(world, world.names[:2], world.names[2:])
    await asyncio.sleep(5)
    return world.names


async def future_majority(world):
    """The cluster is healthy, and the caller is about to split it as `partitioned` does."""
    return world.names[2:]


async def moving(world):
    """A new node has copied its first partitions, but the move never ends."""
    name = world.add_machine()
    await world.start(name)
    copier = world.node(name).rebalancing.incoming_moves
    copier.__class__ = _NeverDone
    await _until_others_agree(world, lambda view: view.ring.placement and view.placement.targets)
    await asyncio.sleep(3)
    assert world.node(name).view.placement.targets
    return world.names


class _NeverDone(IncomingPartitionCopier):
    copied_partitions = ()


def _without_n3(world):
    return [name for name in world.names if name != "n3"]


async def _until_others_agree(world, holds):
    views = [world.node(name).view for name in _without_n3(world)]
    await until(lambda: all(map(holds, views)), within_s=30, every_s=0.5)
