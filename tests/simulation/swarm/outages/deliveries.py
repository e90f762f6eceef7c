"""Writes of new keys, reads of them at all sites, and operators who run `region wait`.

stale       a read shows the writes that its own region has acknowledged
wait        and those that another one had acknowledged before its `region wait`
lag         and, while there is no outage, those of some seconds ago, however busy the link is
delivered   in the end all sites have all of them
"""

import asyncio
from contextlib import suppress
from itertools import permutations

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.process import ProcessDied
from dynamo.errors import DynamoError
from tests.simulation.swarm.outages.application import Application

LAG_S_MAX = 5.0
CAUGHT_UP_S = 15.0
"""After an outage. Regions compare their keys every 10 s."""

LARGE_VALUES = 9
LARGE_S = (0.4, 1.5)
"""How long one large value takes on the thin link, in `stragglers_s_max`."""


class Deliveries(Application):
    """On a thin link, large values go before the small ones."""

    async def run(self):
        history, plan = self._history, self._plan
        self._writes, self._large, self._waits = {}, {}, []
        steps = [self._repeat(0.4, self._write), self._repeat(0.3, self._read)]
        if plan.link_bytes_per_s:
            steps.append(self._write_large())
        elif plan.has_regions:
            pairs = permutations(history.sites, 2)
            steps += [self._repeat(len(history.sites), self._wait, *pair) for pair in pairs]
        await asyncio.gather(*steps)

    async def _write(self):
        self.keys.append(key := f"small{len(self.keys)}")
        self._writes[key] = await self._ask("deliveries", self._site(), f"SET {key} v")

    async def _write_large(self):
        plan, site = self._plan, self._site()
        await self._pause(3.0)
        for number in range(LARGE_VALUES):
            takes_s = self._rng.uniform(*LARGE_S) * plan.stragglers_s_max
            value = make_incompressible_text(round(takes_s * plan.link_bytes_per_s))
            write = await self._ask("large values", site, ("SET", f"large{number}", value))
            self._large |= {f"large{number}": len(value)} if write.is_acknowledged else {}

    async def _wait(self, region, other):
        began_s = self._history.now_s()
        with suppress(DynamoError, ProcessDied):
            await self._history.globe.wait(region, other, timeout_s=5)
            self._waits.append((region, other, began_s, self._history.now_s()))
            self._history.globe.trace.note_readable_event(
                f"{other} has what {region} had at {began_s:.3f} s"
            )
            self._history.counts["waits"] += 1

    async def _read(self):
        recent = [*self._writes][-40:]
        if keys := self._rng.sample(recent, min(len(recent), 8)):
            read = await self._ask("deliveries", self._site(), f"MGET {' '.join(keys)}")
            for key, value in zip(keys, read.reply, strict=True) if read.is_acknowledged else ():
                if value is None and (rule := self._why_due(self._writes[key], read)):
                    self._history.broken(rule, f"{read}, after {self._writes[key]}", key)

    def _why_due(self, write, read):
        """The rule by which a read has to show a write, if any."""
        history = self._history
        if not write.is_acknowledged:
            return None
        if history.must_know(read, write):
            return "stale"
        if any(
            (region, other) == (write.site, read.site)
            and write.ended_s < began_s
            and ended_s < read.began_s
            for region, other, began_s, ended_s in self._waits
        ):
            return "wait"
        due_s = write.ended_s + LAG_S_MAX
        is_unhindered = history.is_calm(write.began_s - CAUGHT_UP_S, read.ended_s)
        return (
            "lag" if due_s < read.began_s and is_unhindered and not self._plan.disk_bytes else None
        )

    async def judge(self):
        history = self._history
        keys = [key for key, write in self._writes.items() if write.is_acknowledged]
        expected = {f"STRLEN {key}": size for key, size in self._large.items()}
        expected |= {f"EXISTS {' '.join(keys)}": len(keys)} if keys else {}
        for line, reply in expected.items():
            for read in await history.last_reads(line):
                if read.reply != reply:
                    history.broken("delivered", f"{read}, not {reply}")
