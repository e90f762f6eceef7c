"""The faults of a world of long outages, one after the other.

cut       one region loses its links
split     one cluster falls into two sides
down      one node is dead
rolling   some nodes of a region are dead; when they return, others fail, and perhaps the link
"""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from itertools import product

from chaos.simulation.links import Cut
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.outages.history import Outage

LASTS_S = (12.0, 22.0)
CALM_S = 20.0
"""How long clients work in a world without outages."""


class Outages:
    """Makes them, and enters them into the history."""

    def __init__(self, history):
        self._history, self._globe, self._rng = history, history.globe, history.rng("outages")

    async def run(self):
        """Each is followed by some seconds in which service is promised again."""
        kinds, rng = self._history.plan.outages, self._rng
        await asyncio.sleep(rng.uniform(1, 5) if kinds else CALM_S)
        for kind in kinds:
            world = rng.choice([*self._globe.worlds.values()])
            await getattr(self, kind)(world, rng.uniform(*LASTS_S))
            self._history.counts[f"outage {kind}"] += 1
            await asyncio.sleep(SETTLED_S + rng.uniform(1, 4))
            if idle := [name for name, one in world.machines.items() if not one.is_serving]:
                self._history.broken("recovers", f"{' '.join(idle)} did not serve after {kind}")

    async def cut(self, world, lasts_s):
        async with self._apart(world.names):
            await asyncio.sleep(lasts_s)

    async def split(self, world, lasts_s):
        async with self._apart(self._rng.sample(world.names, len(world.names) // 2)):
            await asyncio.sleep(lasts_s)

    async def down(self, world, lasts_s):
        await self._kill(world, [self._rng.choice(world.names)], lasts_s)

    async def rolling(self, world, lasts_s):
        names, rng = self._rng.sample(world.names, len(world.names)), self._rng
        *first, last = names[: rng.choice((2, 3, 3, 3))]
        await self._kill(world, first, 0.6 * lasts_s)
        is_cut = self._history.plan.has_regions and rng.random() < 0.8
        async with self._apart(world.names) if is_cut else nullcontext():
            await self._kill(world, [last], 0.4 * lasts_s)

    async def _kill(self, world, names, lasts_s):
        self._history.outages.append(outage := Outage(self._history.now_s()))
        for name in names:
            world.crash(name, silent=self._rng.random() < 0.5)
        await asyncio.sleep(lasts_s)
        await asyncio.gather(*map(world.start, names))
        outage.ended_s = self._history.now_s()

    @asynccontextmanager
    async def _apart(self, side):
        globe, mode = self._globe, self._rng.choice([*Cut])
        rest = [one for world in globe.worlds.values() for one in world.names if one not in side]
        links = [*product(side, rest), *product(rest, side)]
        globe.trace.note_readable_event(f"{' '.join(side)} are cut off: {mode.value}")
        self._history.outages.append(outage := Outage(self._history.now_s(), frozenset(side)))
        for link in links:
            globe.network.cut(*link, mode)
        yield
        for link in links:
            globe.network.heal(*link)
        globe.trace.note_readable_event("the cut is healed")
        outage.ended_s = self._history.now_s()
