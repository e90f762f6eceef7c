"""Writes of new keys, reads of them at all locations, and operators who run `region wait`.

stale       a read shows the writes that its own region has acknowledged
wait        and those that another one had acknowledged before its `region wait`
lag         and, while there is no outage, those of some seconds ago, however busy the link is
delivered   in the end all locations have all of them
"""

import asyncio
from contextlib import suppress
from itertools import permutations

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.process import ProcessDied
from dynamo.errors import DynamoError
from tests.simulation.swarm.workloads.application import Application

LAG_S_MAX = 5.0
CAUGHT_UP_S = 15.0
"""After an outage. Regions compare their keys every 10 s."""

LARGE_VALUES = 9
LARGE_S = (0.4, 1.5)
"""How long one large value takes on the thin link, in `stragglers_s_max`."""


class Deliveries(Application):
    """On a thin link, large values go before the small ones."""

    name = "deliveries"
    weight = 2

    async def set_up(self):
        self._writes = {}
        self._large = {}
        self._waits = []
        self._link_bytes_per_s = self.has_regions and self.site.part("regions").link_bytes_per_s

    async def run(self):
        steps = [self.repeat(0.4, self._write), self.repeat(0.3, self._read)]
        if self._link_bytes_per_s:
            steps.append(self._write_large())
        elif self.has_regions:
            pairs = permutations(self.locations, 2)
            steps += [self.repeat(len(self.locations), self._wait, *pair) for pair in pairs]
        await asyncio.gather(*steps)

    async def _write(self):
        key = f"small{self.new_number()}"
        self._writes[key] = await self.ask(self.any_location(), f"SET {key} v")

    async def _write_large(self):
        location = self.any_location()
        await self.pause(3.0)
        for _ in range(LARGE_VALUES):
            key = f"large{self.new_number()}"
            takes_s = self.rng.uniform(*LARGE_S) * self.world.cluster.stragglers_s_max
            value = make_incompressible_text(round(takes_s * self._link_bytes_per_s))
            if (await self.ask(location, ("SET", key, value))).is_acknowledged:
                self._large[key] = len(value)
                self.count("large values")

    async def _wait(self, region, other):
        began_s = self.site.now_s()
        with suppress(DynamoError, ProcessDied):
            await self.site.globe.wait(region, other, timeout_s=5)
            self._waits.append((region, other, began_s, self.site.now_s()))
            self.site.note(f"{other} has what {region} had at {began_s:.3f} s")
            self.count("waits")

    async def _read(self):
        recent = [*self._writes][-40:]
        if keys := self.rng.sample(recent, min(len(recent), 8)):
            read = await self.ask(self.any_location(), f"MGET {' '.join(keys)}")
            for key, value in zip(keys, read.reply, strict=True) if read.is_acknowledged else ():
                if value is None and (rule := self._why_due(self._writes[key], read)):
                    self.report(rule, key, f"{read}, after {self._writes[key]}")

    def _why_due(self, write, read):
        """The rule by which a read has to show a write, if any."""
        if not write.is_acknowledged:
            return None
        if read.must_know(write):
            return "stale"
        if any(
            (region, other) == (write.location, read.location)
            and write.ended_s < began_s
            and ended_s < read.began_s
            for region, other, began_s, ended_s in self._waits
        ):
            return "wait"
        is_calm = not self.site.faults_between(write.began_s - CAUGHT_UP_S, read.ended_s)
        is_unhindered = is_calm and "expiring-cache" not in self.site.plan.names
        return "lag" if write.ended_s + LAG_S_MAX < read.began_s and is_unhindered else None

    async def check(self):
        keys = [key for key, write in self._writes.items() if write.is_acknowledged]
        expected = {f"STRLEN {key}": size for key, size in self._large.items()}
        expected |= {f"EXISTS {' '.join(keys)}": len(keys)} if keys else {}
        for line, reply in expected.items():
            for read in await self.read_everywhere(line):
                if read.reply != reply:
                    self.report("delivered", "*", f"{read}, not {reply}")
