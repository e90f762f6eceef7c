"""Backups of simulated machines, as `dynamo backup` makes them, and starts on them."""

from typing import NamedTuple

from dynamo.core.backups import Backup
from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.storage.disk.lineage import LineageMemory, detached
from dynamo.storage.memory_engine import Disk
from tests.simulation.support.world import EPOCH_MS


class Copy(NamedTuple):
    """The directory that a backup makes."""

    disk: Disk
    lineage: LineageMemory
    backup: Backup


def backed_up(world, names):
    """The backups of some machines now, by name."""
    now_ms = EPOCH_MS + int(world.loop.time() * 1000)
    copies = {}
    for name in names:
        machine, drawn = world.machines[name], world.rng(f"{name}/{now_ms}").randbytes(ID_BYTES)
        lineage = LineageMemory(detached(machine.lineage.read(), drawn))
        backup = Backup(changed_at_ms=now_ms, made_at_ms=now_ms)
        copies[name] = Copy(machine.disk.copy(), lineage, backup)
    return copies


def put_back(world, copies):
    """Kill all nodes, and give the machines these backups."""
    for name, copy in copies.items():
        world.crash(name)
        machine = world.machines[name]
        machine.disk, machine.lineage, machine.backup = copy
