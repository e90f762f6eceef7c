"""Disks that fill up while partitions move: some or all of them, at any stage of the move."""

import asyncio

from dynamo.storage.memory_engine import Disk
from tests.simulation.support.reshaping import STAGES
from tests.simulation.support.world import until

FULL_IN_MOVE = "full in move"

_MOVE_AWAITED_S = 5.0


async def fill_in_move(world, rng, lasts_s):
    """Wait for a stage of a move, and fill disks for a while. Returns whether the stage came."""
    stage = rng.choice([*STAGES])
    epoch = max((node.ring.epoch for node in world.running()), default=0)
    try:
        await until(
            lambda: any(STAGES[stage](node, epoch) for node in world.running()),
            within_s=_MOVE_AWAITED_S,
            every_s=0.02,
        )
    except TimeoutError:
        return False
    names = rng.sample(world.names, rng.randint(1, len(world.names)))
    world.trace.note(f"the disks of {' '.join(names)} fill up when a move is {stage}")
    disks = [world.machines[name].disk for name in names]
    for disk in disks:  # what a node drops makes room again
        disk.bytes_max = disk.held_bytes + rng.choice([0, 0, 300])
    for name in names:
        world.machines[name].changed_s = world.loop.time() + 2 * lasts_s
    await asyncio.sleep(2 * lasts_s)
    world.trace.note(f"the disks of {' '.join(names)} have room")
    for disk in disks:
        disk.bytes_max = Disk().bytes_max
    return True
