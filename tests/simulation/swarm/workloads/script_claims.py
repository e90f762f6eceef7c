"""Locks and token buckets, which all locations claim with SET NX and with scripts.

winners   a claim has one winner, or with `--claims each` one in each region
"""

import asyncio
from collections import defaultdict

from tests.simulation.swarm.cluster.script_clients import evaluate
from tests.simulation.swarm.workloads.application import Application

TAKE_TOKEN = (
    "local n = tonumber(redis.call('get', KEYS[1]) or 0)"
    " redis.call('set', KEYS[1], n + 1, 'PX', 5000) return n"
)
LOOK = "return redis.call('get', KEYS[1])"
STAMP = "return redis.call('set', KEYS[1], ARGV[1])"


class ScriptClaims(Application):
    """All locations rush at the same keys, each with one client at a time."""

    name = "script-claims"

    async def set_up(self):
        self._winners = defaultdict(list)
        self._rushes = 0

    async def run(self):
        await self.repeat(4.0, self._rush)

    async def _rush(self):
        self._rushes += 1
        await asyncio.gather(*map(self._client, self.locations))

    async def _client(self, location):
        may_claim = not self.has_regions or self.claims in ("each", location)
        for _ in range(10):
            await self.pause(0.01)
            lock = f"lock{self._rushes}.{self.rng.randrange(3)}"
            lines = [evaluate(LOOK, "bucket"), evaluate(STAMP, "stamp", location)]
            claims = [evaluate(TAKE_TOKEN, "bucket"), f"SET {lock} {location} NX EX 86400"]
            line = self.rng.choice(lines + 3 * claims * may_claim)
            request = await self.ask(location, line, needs_majority=True)
            if line == claims[1] and request.reply == "OK":
                self._winners[lock, location if self.has_regions else ""].append(request)

    async def check(self):
        for winners in self._winners.values():
            if len(winners) > 1:
                self.report("winners", "*", ", and ".join(map(str, winners)))
