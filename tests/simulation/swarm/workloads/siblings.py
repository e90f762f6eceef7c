"""Clients that read a key and write it back with its context, in buckets that keep siblings.

`support/checks.py` has the rules: no write is lost, and the siblings are exactly the concurrent
writes.
"""

from tests.simulation.support import checks
from tests.simulation.swarm.engine.workload import Workload

STEPS_PER_KEY = 6


class SloppySiblings(Workload):
    name = "sloppy-siblings"
    bucket_type = "siblings"
    pause_s = 0.5

    async def set_up(self):
        self._writes = []
        self._reads = []

    async def step(self, _client):
        number = self.new_number()
        key = f"k{number // STEPS_PER_KEY + self.rng.randrange(3)}"
        entry = {"value": str(number)}
        seen = frozenset()
        if self.rng.random() < 0.8 and not (read := await self._read(key)).failure:
            entry["context"] = read.json["context"]
            seen = frozenset(read.values)
        began_s = self.site.now_s()
        outcome = (await self.http("PUT", f"keys/{key}/versions", entry, keys=[key])).outcome
        write = checks.Write(key=key, value=str(number), saw=seen, outcome=outcome, began_s=began_s)
        self._writes.append(write)

    async def _read(self, key):
        response = await self.http("GET", f"keys/{key}/versions", keys=[key])
        if not response.failure:
            self._reads.append(checks.Read(key=key, values=frozenset(response.values)))
        return response

    async def check(self):
        final = {}
        for key in sorted({write.key for write in self._writes}):
            final[key] = (await self.insist(lambda key=key: self._read(key))).values
        writes = sorted(self._writes, key=lambda write: write.began_s)
        # A crash can lose a write that a read has returned before it was on any disk.
        self.site.violations += checks.check(writes, self._reads, final, copies_may_go=True)


class StrictSiblings(SloppySiblings):
    name = "strict-siblings"
    bucket_type = "strict"
