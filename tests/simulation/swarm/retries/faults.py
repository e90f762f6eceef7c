"""Faults that end within the retry window, so that every write can learn its outcome."""

import asyncio
from itertools import permutations

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from tests.simulation.swarm.ordering.events import ClusterEvents

DURATIONS_S = (0.3, 1.5, 5.0)


class Faults(ClusterEvents):
    """Each fault is over when its method returns."""

    async def kill(self, *, silent=False):
        self._world.crash(name := self._rng.choice(self._world.names), silent=silent)
        await asyncio.sleep(self._rng.choice(DURATIONS_S))
        await self._world.start(name)

    async def power_off(self):
        await self.kill(silent=True)

    async def partition(self):
        world, mode = self._world, self._rng.choice([*Cut])
        minority = self._rng.sample(world.names, (len(world.names) - 1) // 2)
        world.trace.note_readable_event(f"partition of {minority}: {mode.value}")
        for source, target in permutations(world.names, 2):
            if (source in minority) != (target in minority):
                world.network.cut(source, target, mode)
        await asyncio.sleep(self._rng.choice(DURATIONS_S))
        world.network.heal_all()

    async def join(self):
        await self._world.start(self._world.add_machine())
        await until(lambda: not self._world.describe_disagreements(), within_s=120, every_s=0.1)
