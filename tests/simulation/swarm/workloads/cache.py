"""A full cache that gets large values, with SET and with MSET.

The guarantee table requires both to succeed, since the nodes can evict other keys.

stale  A read returns the last acknowledged value or a newer one, or finds the key evicted.
"""

from collections import defaultdict

from chaos.checkers.recordings.values import make_incompressible_text
from tests.simulation.swarm.checkers.register import Register
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.parts.configurations import Eviction

KEYS = [f"page{number}" for number in range(24)]
WRITE_BYTES = (4_000, 60_000)


class Cache(Workload):
    name = "cache"
    needs = (Eviction,)
    bucket_type = "redis"
    properties = {"eviction": "allkeys-random"}
    tolerates_flushes = True
    clients = 1

    async def set_up(self):
        self._registers = defaultdict(lambda: Register(self.site.now_s))
        self._padding = make_incompressible_text(max(WRITE_BYTES))

    async def step(self, _client):
        keys = self.rng.sample(KEYS, self.rng.choice((1, 2, 6)))
        number = str(self.new_number())
        value = f"{number} {self._padding[: self.rng.choice(WRITE_BYTES) // len(keys)]}"
        writes = [self._registers[key].begin(number) for key in keys]
        pairs = [word for key in keys for word in (key, value)]
        replies = await self.redis(("MSET" if len(keys) > 1 else "SET", *pairs), keys=keys)
        for key, write in zip(keys, writes, strict=True):
            self._registers[key].end(write, replies.outcome)
        await self._read(self.rng.choice(KEYS))

    async def check(self):
        for key in list(self._registers):
            await self.insist(lambda key=key: self._read(key))

    async def _read(self, key):
        began_s = self.site.now_s()
        replies = await self.redis(("GET", key), keys=[key])
        if not replies.failure and replies[0] is not None:
            number = replies[0].partition(" ")[0]
            if number not in (allowed := self._registers[key].allowed_values(began_s)):
                self.report("stale", key, f"read write {number}, and not one of {allowed}")
        return replies
