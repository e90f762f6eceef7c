"""Clients that compete to create a key, with a conditional write or with SET NX.

two winners  At most one of them succeeds.
lost claim   In the end, the key has only the value of the winner.
"""

import asyncio

from tests.simulation.swarm.engine.guarantees import Needs
from tests.simulation.swarm.engine.workload import Workload


class _Claims(Workload):
    clients = 2

    async def set_up(self):
        self._winners = {}

    async def step(self, _client):
        key = f"k{self.new_number()}"
        values = [f"rival{number}" for number in range(self.rng.choice((2, 3)))]
        results = await asyncio.gather(*(self._claim_soon(key, value) for value in values))
        winners = [value for value, has_won in zip(values, results, strict=True) if has_won]
        if len(winners) > 1:
            self.report("two winners", key, f"{winners} have succeeded")
        elif winners:
            self._winners[key] = winners

    async def _claim_soon(self, key, value):
        await asyncio.sleep(self.rng.uniform(0, self.rng.choice((0.002, 0.05))))
        return await self.claim(key, value)

    async def check(self):
        for key, winners in self._winners.items():
            values = self.values_in(await self.insist(lambda key=key: self.read(key)))
            if values != winners:
                self.report("lost claim", key, f"{winners} has won, but the key has {values}")


class HttpClaims(_Claims):
    """The bucket has sloppy quorums, but a condition needs a majority of the primaries."""

    name = "http-claims"
    bucket_type = "plain"

    async def claim(self, key, value):
        response = await self.http(
            "PUT",
            f"keys/{key}/versions",
            {"value": value},
            headers={"If-None-Match": "*"},
            keys=[key],
            needs=Needs.MAJORITY,
        )
        return response.status == 200

    def read(self, key):
        return self.http("GET", f"keys/{key}/versions", keys=[key])

    def values_in(self, response):
        return response.values


class RedisClaims(_Claims):
    name = "redis-claims"
    bucket_type = "redis"

    async def claim(self, key, value):
        return await self.redis(("SET", key, value, "NX"), keys=[key]) == ["OK"]

    def read(self, key):
        return self.redis(("GET", key), keys=[key])

    def values_in(self, replies):
        return list(replies)
