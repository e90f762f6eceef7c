"""Transactions that each create a few keys, which nothing changes again.

No later write repairs what a dump has missed, so these keys show every flaw of its tracking.

whole batch  A dump, and every atomic read, has all keys of a batch or none.
"""

from collections import Counter

from tests.simulation.swarm.engine.workload import Workload

BATCH_KEYS = 3
CHECKED_BATCHES = 10


def _names_of(batch):
    return [f"{batch}:{number}" for number in range(BATCH_KEYS)]


class RedisBatches(Workload):
    name = "redis-batches"
    bucket_type = "redis"
    pause_s = 0.5
    tolerates_flushes = True
    _last_batch = 0

    async def step(self, _client):
        self._last_batch = self.new_number()
        names = _names_of(self._last_batch)
        await self.redis(("MSET", *(word for name in names for word in (name, 1))), keys=names)

    async def check(self):
        for batch in range(self._last_batch, 0, -1)[:CHECKED_BATCHES]:
            names = _names_of(batch)
            [values] = await self.insist(lambda: self.redis(("MGET", *names), keys=names))  # noqa: B023
            if len(set(values)) > 1:
                self.report("whole batch", str(batch), f"the values are {values}")

    def check_dumped(self, states):
        own = [key.key for key in states if key[:2] == self.bucket]
        for batch, count in Counter(name.split(b":")[0] for name in own).items():
            self.count("dumped batches")
            if count < BATCH_KEYS:
                self.report("whole batch", batch.decode(), f"a dump has only {count} of its keys")
