"""Programs that write with plain SETs, and never ask for a transaction to write.

stale  A read returns the last acknowledged value of each key, or one that may be newer.
"""

import asyncio
from collections import defaultdict

from tests.simulation.swarm.checkers.register import Register
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.ports import outcome_of
from tests.simulation.swarm.engine.workload import Workload


class _PlainSets(Workload):
    bucket_type = "redis"
    tolerates_flushes = True

    async def set_up(self):
        self._registers = defaultdict(lambda: Register(self.site.now_s))

    async def write(self, keys):
        values = {key: str(self.new_number()) for key in keys}
        writes = [self._registers[key].begin(value) for key, value in values.items()]
        replies = await self.redis(*(("SET", *pair) for pair in values.items()), keys=keys)
        for key, write, reply in zip(keys, writes, replies, strict=True):
            self._registers[key].end(write, outcome_of(reply))

    async def read(self, *keys, node=None, since_s=None, rule="stale"):
        began_s = since_s or self.site.now_s()
        replies = await self.redis(("MGET", *keys), keys=keys, node=node)
        for key, value in zip(keys, [] if replies.failure else replies[0], strict=False):
            register = self._registers[key]
            allowed = register.allowed_values(began_s)
            if self.site.may_be_flushed(self.bucket, register.last_acknowledged(began_s).began_s):
                allowed.add(None)
            if value not in allowed:
                self.report(rule, key, f"read {value} at {began_s:.3f} s, and not one of {allowed}")
        return replies

    async def check(self):
        for key in list(self._registers):
            await self.insist(lambda key=key: self.read(key))

    async def check_restored(self, node, dump):
        for key in list(self._registers):
            await self.read(key, node=node, since_s=dump.began_s, rule="missing from the dump")


class Pipelines(_PlainSets):
    """Each client pipelines SETs of its own keys, and reads single keys."""

    name = "pipelines"
    clients = OneOf(1, 1, 2)

    async def step(self, client):
        keys = [f"k{client}-{number}" for number in range(16)]
        if self.site.now_s() < self.site.round.onset_s or self.rng.random() < self._write_share:
            await self.write(self.rng.sample(keys, self.rng.choice((3, 10, 16, 16))))
        else:
            await asyncio.gather(*map(self.read, self.rng.sample(keys, 8)))

    async def prepare_round(self):
        """In some rounds, no later write hides what the fault has done to a key."""
        self._write_share = self.rng.choice((0, 0, 0.3))


class HotKeyReads(_PlainSets):
    """An MGET reads a key that other clients keep setting, together with a quiet key."""

    name = "hot-key-reads"
    clients = 1
    pause_s = 2.0

    async def step(self, _client):
        await self.write(["quiet"])
        await self._race(lambda: self.read("hot", "quiet"), lambda: self.write(["hot"]))

    async def before_restore(self, node):
        """The application already uses the new cluster, where the quiet key is still missing."""
        keys = [f"hot-{node}", "quiet"]
        await self._race(
            lambda: self.redis(("MGET", *keys), keys=keys, node=node),
            lambda: self.redis(("SET", keys[0], self.new_number()), keys=keys[:1], node=node),
        )

    async def _race(self, read, write):
        async def read_soon():
            await asyncio.sleep(self.rng.uniform(0, 0.01 + 2 * self.site.round_trip_s))
            await read()

        async def keep_writing():
            while not reading.done():
                began_s = self.site.now_s()
                await write()
                await asyncio.sleep(self.rng.uniform(0, self.site.now_s() - began_s + 0.003))

        reading = asyncio.create_task(read_soon())
        await asyncio.gather(reading, *(keep_writing() for _ in range(3)))
