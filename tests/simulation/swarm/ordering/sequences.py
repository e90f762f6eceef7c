"""Pipelines and transactions that write several keys, in a database with default properties.

in order  once a client has read a write of a pipeline, it finds all the earlier ones
atomic    the writes of a MULTI take effect together or not at all
"""

import asyncio
from collections import Counter

from tests.simulation.support.checks import Violation
from tests.simulation.support.redis_clients import Error, send
from tests.simulation.swarm.ordering.keys import LINEARIZABLE_READS

WRITES = ("SET {} 1", "INCR {}", "SET {} 1 NX", "MSET {} 1", "APPEND {} 1")
KEYS = 3
LOOKS = 4
_SELECT = f"SELECT {LINEARIZABLE_READS}"


class WriteSequences:
    """Each sequence writes new keys once, so a key exists only if its write has taken effect."""

    def __init__(self, world):
        self.violations, self.counts = [], Counter()
        self._world, self._rng = world, world.rng("sequences")
        self._sequences = []

    async def write_one(self):
        """Send a sequence, and read its keys through other connections meanwhile."""
        rng = self._rng
        names = [f"sequence{len(self._sequences)}:{at}" for at in range(KEYS)]
        is_multi = rng.random() < 0.25
        self._sequences.append((names, is_multi))
        lines = [rng.choice(WRITES).format(name) for name in names]
        if is_multi:
            lines = ["MULTI", *lines, "EXEC"]
        async with asyncio.TaskGroup() as group:
            group.create_task(send(self._world, rng.choice(self._world.names), _SELECT, *lines))
            for _ in range(0 if is_multi else LOOKS):
                await asyncio.sleep(rng.expovariate(100))
                group.create_task(self._check_order(names))

    async def judge(self):
        """Check all sequences, once every write that can still take effect has done so."""
        for names, is_multi in self._sequences:
            if not is_multi:
                await self._check_order(names)
            elif {"1", None} <= set(found := [await self._get(name) for name in names]):
                self._broken("atomic", names, found)
            self.counts["sequences judged"] += 1

    async def _check_order(self, names):
        found = [await self._get(name) for name in reversed(names)]
        if "1" in found and None in found[found.index("1") :]:
            self._broken("in order", names, found[::-1])

    async def _get(self, name):
        node = self._rng.choice(self._world.names)
        selected, reply = await send(self._world, node, _SELECT, f"GET {name}")
        return selected if isinstance(selected, Error) else reply

    def _broken(self, rule, names, found):
        self.violations.append(Violation(rule=rule, key=names[0], text=f"the keys hold {found}"))
