"""Disks that fill up: some or all of them, at any time or at any stage of a move."""

import asyncio

from chaos.simulation.world import until
from dynamo.storage.memory_engine import SimulatedDisk
from tests.simulation.support.reshaping import STAGES

FULL_IN_MOVE = "full in move"

BAD_DISK_ERRORS = frozenset(
    {
        "failed to store a write",
        "a fact could not be written down",
        "failed to delete a delivered hint",
        "failed to read the local copy",
    }
)
"""The errors that nodes may log if their disks are faulty, full or overloaded."""

_MOVE_AWAITED_S = 5.0


async def fill_in_move(world, rng, lasts_s):
    """Wait for a stage of a move, and fill disks for a while. Returns whether the stage came."""
    stage = rng.choice(list(STAGES))
    epoch = max((node.ring.epoch for node in world.running_nodes()), default=0)
    try:
        await until(
            lambda: any(STAGES[stage](node, epoch) for node in world.running_nodes()),
            within_s=_MOVE_AWAITED_S,
            every_s=0.02,
        )
    except TimeoutError:
        return False
    world.trace.note_readable_event(f"a move is {stage}")
    return await run_short(world, rng, lasts_s, free_share=0)


async def run_short(world, rng, lasts_s, free_share=None):
    """Leave some disks little or no free space for a while. They keep their reserves."""
    names = rng.sample(world.names, rng.randint(1, len(world.names)))
    free_share = rng.choice([0, 0.25]) if free_share is None else free_share
    world.trace.note_readable_event(f"the disks of {' '.join(names)} can grow by {free_share:.0%}")
    world.note_lack_of_space()
    disks = [world.machines[name].disk for name in names]
    for disk in disks:  # what a node drops frees space
        disk.bytes_max = int(disk.held_bytes * (1 + free_share)) + rng.choice([0, 0, 300])
    world.service.note_short_disks(2 * lasts_s)
    await asyncio.sleep(2 * lasts_s)
    world.trace.note_readable_event(f"the disks of {' '.join(names)} have free space")
    for disk in disks:
        disk.bytes_max = SimulatedDisk().bytes_max
    return True
