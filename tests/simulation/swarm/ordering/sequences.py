"""Pipelines and transactions that write several keys, in a database with default properties.

in order  once a client has read a write of a pipeline, it finds all earlier ones that succeed
refused   a write of a pipeline that fails without effect is never found
by itself no write is refused because an earlier one has failed
atomic    the writes of a MULTI take effect together or not at all
"""

import asyncio
from collections import Counter

from dynamo.features.redis.server import set_runs
from tests.simulation.support.checks import Outcome, Violation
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
        is_set_run = len(self._sequences) % 4 == 3
        count = set_runs.KEYS_MIN if is_set_run else KEYS
        names = [f"sequence{len(self._sequences)}:{at}" for at in range(count)]
        is_multi = not is_set_run and rng.random() < 0.3
        replies = []
        self._sequences.append((names, is_multi, replies))
        writes = WRITES[:1] if is_set_run else WRITES
        lines = [rng.choice(writes).format(name) for name in names]
        if is_multi:
            lines = ["MULTI", *lines, "EXEC"]
        node = rng.choice(self._world.names)
        looks = []
        async with asyncio.TaskGroup() as group:
            sent = group.create_task(send(self._world, node, _SELECT, *lines))
            for _ in range(0 if is_multi else LOOKS):
                await asyncio.sleep(rng.expovariate(100))
                looks.append(group.create_task(self._read_backwards(names)))
        if not is_multi:
            replies.extend(sent.result()[1:])
            for look in looks:
                self._check_pipeline(names, replies, look.result())

    async def judge(self):
        """Check all sequences, once every write that can still take effect has done so."""
        for names, is_multi, replies in self._sequences:
            if not is_multi:
                self._check_pipeline(names, replies, await self._read_backwards(names))
            elif {"1", None} <= set(found := [await self._get(name) for name in names]):
                self._broken("atomic", names, found)
            self.counts["sequences judged"] += 1

    async def _read_backwards(self, names):
        return [await self._get(name) for name in reversed(names)][::-1]

    def _check_pipeline(self, names, replies, found):
        for at, reply in enumerate(replies):
            if not isinstance(reply, Error):
                if found[at] is None and "1" in found[at + 1 :]:
                    self._broken("in order", names, found)
            elif reply.outcome is Outcome.FAILED and found[at] == "1":
                self._broken("refused", names, found)
            elif "earlier write" in reply:
                self._broken("by itself", names, found)

    async def _get(self, name):
        node = self._rng.choice(self._world.names)
        selected, reply = await send(self._world, node, _SELECT, f"GET {name}")
        return selected if isinstance(selected, Error) else reply

    def _broken(self, rule, names, found):
        self.violations.append(Violation(rule=rule, key=names[0], text=f"the keys hold {found}"))
