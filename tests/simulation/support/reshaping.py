"""Operators who change the members of a simulated cluster, and faults aimed at their moves.

    join            one to three new machines, taken in by themselves or by a plan
    leave           one or two members
    weight, zone    of some members
    abort           a change that is given up half way
    rivals          two plans at once, through two nodes
    resize          another n_val for a bucket or its type
    replace, dead   the machine that may lose data dies for good; a new one takes its places, or all
                    share them. The nemesis' `wipe` replaces it under its own name

A change may be refused, or end in doubt, as any request. What must hold is the same.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from dynamo.core.ids import Bucket
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError
from dynamo.storage.tables import Table
from tests.simulation.support.asking import BUCKET

CHANGES = ("join", "leave", "weight", "zone", "abort", "rivals")
DEATHS = ("replace", "dead")
RESIZE = "resize"

NEW_MACHINES_MAX = 3


def _copied(node):
    """The share of its joint partitions that a node has copied; None if it has none."""
    placement = node.ring.placement
    mine = placement and sum(node.view.me in nodes for nodes in placement.joint_replicas.values())
    return len(node.rebalancing.incoming_moves.copied_partitions) / mine if mine else None


STAGES = {
    "accepted": lambda node, epoch: node.rebalancing.voter.has_pending_proposal,
    "joint": lambda node, epoch: node.ring.epoch > epoch and node.ring.placement.targets,
    "half copied": lambda node, epoch: 0 < (_copied(node) or 0) < 1,
    "compared": lambda node, epoch: _copied(node) == 1,
    "between waves": lambda node, epoch: node.ring.epoch > epoch + 1 and node.ring.placement.queued,
    "switched": lambda node, epoch: node.ring.epoch > epoch and not node.ring.placement.targets,
}
"""Whether a node is at that point of a move which began after an epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reshapes:
    """What is done to the members.

    Attributes:
        kinds: out of `CHANGES`, `DEATHS` and `RESIZE`.
        pause_s: mean time between two changes.
        aimed: how many changes out of 1 get a fault in one of the `STAGES`.
    """

    kinds: Sequence[str] = ()
    pause_s: float = 2.0
    aimed: float = 0.5


async def change_membership(world, changes, *, at="n1"):
    """Plan changes at a node and begin them; returns the preview."""
    preview = await world.call(at, lambda node: node.plans.plan(changes))
    return await world.call(at, lambda node: node.plans.commit(preview.plan))


class Reshaper:
    """Changes the members.

    Attributes:
        counts: the changes that began, and the faults in each stage.
    """

    def __init__(self, world, reshapes, nemesis, loser):
        self.counts = Counter()
        self._world = world
        self._reshapes = reshapes
        self._nemesis = nemesis
        self._loser = loser
        self._rng = world.rng("reshaper")
        self._successor = None

    async def run(self, until_s):
        """One change after the other."""
        rng = self._rng
        reshapes = self._reshapes
        async with asyncio.TaskGroup() as group:
            while reshapes.kinds:
                await asyncio.sleep(rng.expovariate(1.0) * reshapes.pause_s)
                if self._world.loop.time() >= until_s:
                    return
                if rng.random() < reshapes.aimed:
                    group.create_task(self._aim(rng.choice(list(STAGES))))
                kind = rng.choice(reshapes.kinds)
                self.counts[f"change {kind}"] += await getattr(self, f"_{kind}")()

    async def finish(self):
        """In the calm: tell the cluster who has died, and take in whoever still waits."""
        world = self._world
        async with asyncio.timeout(120):
            while self._reshapes.kinds:
                await world.restart_exited_nodes()
                if self._is_unburied():
                    await self._ask(
                        "remove", lambda n: n.removal.remove(self._loser, even_if_up=True)
                    )
                status = await self._ask("status", lambda node: node.plans.status())
                if status and status.waiting:
                    await self._change(MembershipChanges(join=status.waiting))
                elif status and not world.describe_disagreements() and not self._is_unburied():
                    return
                await asyncio.sleep(1)

    async def _aim(self, stage):
        world = self._world
        epoch = max((node.ring.epoch for node in world.running_nodes()), default=0)

        def there():
            return [node.view.me for node in world.running_nodes() if STAGES[stage](node, epoch)]

        with contextlib.suppress(TimeoutError):
            await until(there, within_s=3, every_s=0.005)
            self.counts[f"fault when {stage}"] += 1
            await self._nemesis.strike(self._rng.choice(there()), self._rng)

    # -- changes -----------------------------------------------------------------------------------

    async def _join(self):
        world = self._world
        join = self._rng.choice(["auto", "auto", "ask"])
        count_max = world.options.nodes + NEW_MACHINES_MAX - len(world.machines)
        names = [await self._new(join) for _ in range(min(self._rng.randint(1, 3), count_max))]
        if join == "auto" or not names:
            return bool(names)
        await asyncio.sleep(1)
        return await self._change(MembershipChanges(join=names))

    async def _leave(self):
        return await self._change(MembershipChanges(leave=self._some(2)))

    async def _weight(self):
        weights = {name: self._rng.randint(1, 5) for name in self._some(3)}
        return await self._change(MembershipChanges(weight=weights))

    async def _zone(self):
        zones = {name: self._rng.choice("abc") for name in self._some(9)}
        return await self._change(MembershipChanges(zone=zones))

    async def _abort(self):
        await self._rng.choice([self._join, self._leave, self._weight])()
        await asyncio.sleep(self._rng.choice([0.0, 0.1, 1.4]))
        return bool(await self._ask("abort", lambda node: node.plans.abort()))

    async def _rivals(self):
        return any(await asyncio.gather(self._weight(), self._zone()))

    async def _resize(self):
        world = self._world
        rng = self._rng
        bucket_type = rng.choice(list(world.cluster.bucket_types))
        bucket = Bucket(bucket_type.encode(), rng.choice([BUCKET, b""]))
        changes = {"n_val": rng.randint(1, min(5, len(world.names))), "r": "quorum", "w": "quorum"}

        async def change(node):
            await node.bucket_properties.change(bucket, changes)
            return True

        return bool(await self._ask(f"{changes} in {bucket}", change))

    async def _replace(self):
        return await self._die("ask") and await self._change(
            MembershipChanges(replace={self._loser: self._successor})
        )

    async def _dead(self):
        return await self._die("auto") and await self._change(MembershipChanges(dead=[self._loser]))

    async def _die(self, join):
        """Retire the node, and add a new machine so that there are still enough nodes for N.

        Returns whether the retired node has yet to be removed from the cluster's membership.
        """
        if self._loser in self._world.names:
            self._world.retire(self._loser)
            self._successor = await self._new(join)
            await asyncio.sleep(3)
        return self._is_unburied()

    def _is_unburied(self):
        running = self._world.running_nodes()
        return bool(self._successor) and not any(
            node.view.is_removed(self._loser) for node in running
        )

    async def _new(self, join):
        name = self._world.add_machine(join=join)
        with contextlib.suppress(ProcessDied):
            await self._world.start(name)
        return name

    def _some(self, most):
        names = self._world.names
        return self._rng.sample(names, self._rng.randint(1, min(most, len(names))))

    async def _change(self, changes):
        preview = await self._ask(changes, lambda node: node.plans.plan(changes))
        return bool(preview and await self._ask("commit", lambda n: n.plans.commit(preview.plan)))

    async def _ask(self, what, request):
        """The answer of any node that serves; None if there is none."""
        world = self._world
        serving = [name for name in world.names if world.machines[name].is_serving]
        if not serving:
            return None
        name = self._rng.choice(serving)
        world.trace.note_readable_event(f"{name} is asked for {what}")
        try:
            return await world.call(name, request)
        except (DynamoError, ProcessDied) as error:
            world.trace.note_readable_event(f"{name} answers {error!r}")
            return None


def leftover_data(world, loser=None):
    """Nodes that have left with something on their disks. Records of the loser may have rotted."""
    return [
        f"{machine.name} has left with {table.value}"
        for machine in world.machines.values()
        if machine.is_retired and machine.name != loser
        for table in (Table.OBJECTS, Table.HINTS)
        if machine.disk.scan(table, b"", None, 1)
    ]
