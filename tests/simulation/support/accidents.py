"""Mistakes of operators with disks and addresses, and the operator who does what a node says.

    old_disk    the machine that may lose data runs on an empty disk, and then on its old one
    snapshot    it is put back to a snapshot of its running self
    stranger    a member is down, and its namesake of another cluster comes up at its address

A node that is shut out gets an empty disk. No other machine may ever be shut out.
"""

import asyncio
import contextlib
from collections import Counter
from dataclasses import replace

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import SUPERVISED_S, World, until
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import DynamoError
from tests.simulation.support.asking import key_of, put

ROLLBACKS = ("old_disk", "snapshot")
STRANGER = "stranger"

PAUSE_S = 3.0

REFUSED_S_MAX = 4
"""How long it takes in the calm until a node from the past has met the others."""


def snapshot_of(machine):
    """All that is durable on a machine now."""
    return machine.disk.copy(), machine.lineage.copy(), replace(machine.level_lock)


def restore(machine, snapshot):
    """Put a snapshot back on a machine that does not run."""
    machine.disk, machine.lineage, machine.level_lock = snapshot


def startup_refusal(machine):
    """Why no node starts on a machine's disk; "" if one does."""
    lineage = machine.lineage.read()
    return lineage.shut_out if lineage else ""


async def other_cluster(world, keys=()):
    """A stopped cluster with the same name, settings and node ids, and these keys.

    Its machines then take the addresses of their namesakes in `world`.
    """
    other = World(world.loop, world.rng("other cluster").getrandbits(32), world.options)
    await other.start_all()
    for key in keys:
        with contextlib.suppress(DynamoError):  # in some worlds there is little space
            await put(other, "n1", key, STRANGER, WriteQuorum(n=3, w=1))
    await asyncio.sleep(1)
    for name in other.names:
        other.crash(name)
    other.network = world.network
    other.trace = world.trace
    return other


class Accidents:
    """Lets accidents happen, one after the other.

    Attributes:
        counts: how often each kind has happened, and how often a disk was refused.
    """

    def __init__(self, world, kinds, loser, keys):
        self.counts = Counter()
        self._world = world
        self._kinds = kinds
        self._loser = world.machines.get(loser)
        self._keys = [key_of(name) for name in keys]
        self._rng = world.rng("accidents")
        self._other = None
        self._restored = None

    async def run(self, until_s):
        """Accidents until then, and empty disks for the nodes that ask for one."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._happen(until_s))
            while self._loser and self._world.loop.time() < until_s:
                await asyncio.sleep(SUPERVISED_S)
                await self._replace_refused_disk()

    async def finish(self):
        """In the calm: wait until the others have refused what they will."""
        for _ in range(REFUSED_S_MAX if self._loser else 0):
            await asyncio.sleep(1)
            await self._replace_refused_disk()

    def wrongs(self):
        """Honest nodes that were shut out, a snapshot that was not, and false alarms."""
        world = self._world
        loser = self._loser
        found = [
            startup_refusal(machine)
            for machine in world.machines.values()
            if machine is not loser and startup_refusal(machine)
        ]
        found += [
            f"{node.view.me} has rivals"
            for node in world.running_nodes()
            if node.gate.split_brain_nodes
        ]
        if loser and loser.is_serving and loser.lineage is self._restored:
            found.append(f"{loser.name} serves on a snapshot")
        return found

    async def _happen(self, until_s):
        while self._kinds:
            await asyncio.sleep(self._rng.expovariate(1.0) * PAUSE_S)
            if self._world.loop.time() >= until_s:
                return
            kind = self._rng.choice(self._kinds)
            lasts_s = self._rng.choice([0.3, 3.0, 15.0]) * self._rng.expovariate(1.0)
            self.counts[f"accident {kind}"] += await getattr(self, f"_{kind}")(lasts_s)

    async def _replace_refused_disk(self):
        """Also that of a founder that was cut off without its disk, and founded a cluster anew."""
        world = self._world
        loser = self._loser
        is_stranger = any(
            loser.name in node.gate.nodes_of_other_clusters for node in world.running_nodes()
        )
        has_own = is_stranger and loser.node and loser.node.ring.placement
        if loser.process and (startup_refusal(loser) or (has_own and not has_own.has_grown)):
            self.counts["disks refused"] += 1
            await self._restart(lambda: world.wipe(loser.name))

    async def _restart(self, change):
        """Change the disk of the loser, unless another trouble has stopped it."""
        if self._loser.process is None:
            return False
        self._world.crash(self._loser.name, silent=self._rng.random() < 0.5)
        change()
        with contextlib.suppress(ProcessDied):
            await self._world.start(self._loser.name)
        return True

    def _go_back(self, snapshot):
        self._world.trace.note_readable_event(f"{self._loser.name} goes back in time")
        restore(self._loser, snapshot)
        self._loser.lost_s = self._world.loop.time()

    async def _old_disk(self, lasts_s):
        old = []

        def unmount():
            old.append(snapshot_of(self._loser))
            self._world.wipe(self._loser.name)

        if not await self._restart(unmount):
            return False
        await asyncio.sleep(lasts_s)
        return await self._restart(lambda: self._go_back(old[0]))

    async def _snapshot(self, lasts_s):
        """Restore a snapshot, but only once at least half of the other nodes know it is outdated.

        Before that, the restore would be indistinguishable from a crash.
        """
        loser = self._loser
        snapshot = snapshot_of(loser)
        lineage = snapshot[1].read()
        if lineage is None:
            return False

        def is_known_as_old():
            others = [
                self._world.machines[name] for name in self._world.names if name != loser.name
            ]
            marks = [(machine.lineage.read() or lineage).seen.get(loser.name) for machine in others]
            return 2 * sum(bool(mark) and lineage.is_behind(mark) for mark in marks) >= len(marks)

        await asyncio.sleep(lasts_s)
        try:
            await until(is_known_as_old, within_s=3, every_s=0.1)
        except TimeoutError:
            return False
        if not await self._restart(lambda: self._go_back(snapshot)):
            return False
        self._restored = snapshot[1]
        return True

    async def _stranger(self, lasts_s):
        world = self._world
        self._other = self._other or await other_cluster(world, self._keys)
        name = self._rng.choice(self._other.names)
        if world.machines[name].process is None:
            return False
        world.crash(name, silent=self._rng.random() < 0.5)
        world.trace.note_readable_event(f"a stranger takes the address of {name}")
        await self._other.start(name)
        await asyncio.sleep(lasts_s)
        self._other.crash(name)
        with contextlib.suppress(ProcessDied):
            await world.start(name)
        return True
