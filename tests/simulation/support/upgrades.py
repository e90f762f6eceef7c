"""Installs other versions on simulated nodes and raises the feature level."""

from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.quorums.quorum import WriteQuorum
from tests.simulation.support.asking import key_of, put

KEY = key_of("k")


def levels(world):
    return {node.view.level for node in world.running_nodes()}


async def install(world, name, level_max):
    await world.stop(name)
    world.machines[name].level_max = level_max
    await world.start_all()


async def at_previous_level(world, old=()):
    """A cluster that the previous release has founded; all but `old` have been replaced since."""
    for machine in world.machines.values():
        machine.level_max = LEVEL_MIN
    await world.start_all()
    await put(world, world.names[0], KEY, "before", WriteQuorum(n=3, w=3))
    for name in world.names:
        if name not in old:
            await install(world, name, LEVEL_MAX)


def upgrade(world, name="n1"):
    return world.call(name, lambda node: node.upgrade.raise_cluster_level())
