"""What has happened to keys before their commands must be linearizable.

upgrade   they were written at the lowest feature level, and during the switch to the highest
loosen    their databases were loosened and made strict again, while clients wrote
backup    all nodes were put back to backups, each of another moment
dump      an older dump was restored into the cluster

No switch may lose an acknowledged write. A restore may, so only what follows it is judged.
"""

import asyncio

from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.restoring import (
    restore_backups,
    restore_dump,
    take_backups,
    take_dump,
)
from tests.simulation.swarm.ordering.rules import broken_in_merging

LOOSE = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
STRICT = {"sloppy_quorum": False, "r": "quorum", "w": "quorum", "dw": "quorum"}

MERGED_MIXES = ("incr", "incr", "nx", "incr incr incr set")


class KeyPasts:
    """Makes one, for the keys of an `OrderingTrial`."""

    def __init__(self, trial):
        self._trial, self._world, self._rng = trial, trial.world, trial.world.rng("pasts")

    async def run(self, past):
        """Afterwards the replicas are equal, and each key begins a new history with its value."""
        trial, is_switch = self._trial, past in ("upgrade", "loosen")
        kinds = {key: key.kinds for key in trial.keys}
        for key in trial.keys:
            mix = self._rng.choice(MERGED_MIXES) if is_switch else "set incr nx del"
            key.kinds = ("hincr hincr hget" if "hget" in key.kinds else mix).split()
        await getattr(self, past)()
        await trial.settle()
        for key in trial.keys:
            key.first = await key.read_at_last()
            key.broken(broken_in_merging(key.history, key.first) if is_switch else ())
            key.history, key.kinds = [], kinds[key]

    async def upgrade(self):
        world = self._world
        for name in world.names:
            world.crash(name)
            world.machines[name].level_max = LEVEL_MAX
        await world.start_all()
        await self._trial.round()
        node = self._rng.choice(world.names)
        await self._trial.round(
            lambda: world.call(node, lambda it: it.upgrade.raise_cluster_level())
        )

    async def loosen(self):
        for properties in (LOOSE, STRICT) * self._rng.choice([1, 1, 2]):
            await self._trial.round(lambda properties=properties: self._change(properties))
            await self._world.wait_until_healthy()

    async def _change(self, properties):
        async def change(node):
            for number in self._trial.plan.databases:
                await node.bucket_properties.change(DATABASES[number], properties)

        await self._world.call(self._rng.choice(self._world.names), change)

    async def backup(self):
        world, copies = self._world, {}

        async def back_up():
            for name in world.names:
                copies.update(take_backups(world, [name]))
                await asyncio.sleep(self._rng.expovariate(1.0) * self._trial.plan.pause_s)

        await self._trial.round(back_up)
        restore_backups(world, copies)
        await world.start_all()

    async def dump(self):
        await self._trial.round()
        await self._trial.settle()
        dump = await take_dump(self._world)
        await self._trial.round()
        await self._trial.settle()
        await restore_dump(self._world, dump, undelete=self._rng.random() < 0.5)
