"""Counters that stay writable on both sides of a partition.

count  A counter includes each acknowledged increment once, and no increment that has failed
       definitely. So does a restored dump, for the increments that were acknowledged before it.
"""

from collections import defaultdict
from typing import NamedTuple

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.engine.workload import Workload

INCREMENTS_PER_KEY = 12
BASE = 10
"""Increment n of a key adds 10 ** n, so each digit shows how often one increment was applied."""


class _Increment(NamedTuple):
    digit: int
    outcome: Outcome
    ended_s: float


class _Counters(Workload):
    pause_s = 0.5

    async def set_up(self):
        self._increments = defaultdict(list)

    async def step(self, _client):
        number, digit = divmod(self.new_number(), INCREMENTS_PER_KEY)
        outcome = (await self.add(f"k{number}", BASE**digit)).outcome
        self._increments[f"k{number}"].append(_Increment(digit, outcome, self.site.now_s()))

    async def check(self):
        await self._check_totals(None, self.site.now_s())

    async def check_restored(self, node, dump):
        await self._check_totals(node, dump.began_s)

    async def _check_totals(self, node, acknowledged_by_s):
        for key, increments in self._increments.items():
            total = self.total_in(await self.insist(lambda key=key: self.read(key, node)))
            for digit, outcome, ended_s in increments:
                times = total // BASE**digit % BASE
                is_due = outcome is Outcome.ACKNOWLEDGED and ended_s <= acknowledged_by_s
                if times > 1 or (times and outcome is Outcome.FAILED) or (is_due and not times):
                    self.report("count", key, f"{total} has digit {digit} after {outcome}")


class HttpCounters(_Counters):
    name = "http-counters"
    bucket_type = "counters"

    def add(self, key, amount):
        return self.http("POST", f"datatypes/{key}", {"increment": amount}, keys=[key])

    def read(self, key, node):
        return self.http("GET", f"datatypes/{key}", keys=[key], node=node)

    def total_in(self, response):
        return response.json.get("value", 0)


class MergingCounters(_Counters):
    name = "merging-counters"
    bucket_type = "redis"
    properties = {"sloppy_quorum": True}

    def add(self, key, amount):
        return self.redis(("INCRBY", key, amount), keys=[key])

    def read(self, key, node):
        return self.redis(("GET", key), keys=[key], node=node)

    def total_in(self, replies):
        return int(replies[0] or 0)
