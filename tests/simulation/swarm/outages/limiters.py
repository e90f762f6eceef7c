"""Rate limiters at all locations.

windows   a fixed window shows no more than the hits of the windows that are open by its own clock
early     nor does it end before its time
"""

import asyncio

from tests.simulation.swarm.checkers.knowledge import ERROR_S
from tests.simulation.swarm.cluster.script_clients import evaluate
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.workloads.application import Application

COUNT = (
    "local n = redis.call('incr', KEYS[1])"
    " if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return n"
)

EXPIRE_S_MAX = 0.5
"""From a first hit to the EXPIRE that follows it, and to its arrival everywhere, without faults."""


class Limiter(Application):
    """Counts hits in fixed windows, in one of the ways that libraries have."""

    name = "limiter"
    ttl_s = OneOf(1.5, 2.5, 4.0)

    async def set_up(self):
        site = self.site
        styles = [self._script, self._multi]
        # An EXPIRE that is held up leaves a window without an end.
        is_hindered = site.plan.has_faults or "expiring-cache" in site.plan.names
        if not (is_hindered or (self.has_regions and site.part("regions").link_bytes_per_s)):
            styles.append(self._two_commands)
        self._style = self.rng.choice(styles)
        self._hits = []
        self._ttl_ms = round(1000 * self.ttl_s)

    async def run(self):
        await asyncio.gather(
            *(self.repeat(0.3, self._hit, location) for location in self.locations)
        )

    async def _hit(self, location):
        self._hits.append(await self._style(location))

    async def _script(self, location):
        line = evaluate(COUNT, "limit", self._ttl_ms)
        hit = await self.ask(location, line, needs_majority=True)
        return hit, hit.reply

    async def _multi(self, location):
        lines = "MULTI", "INCR limit", f"PEXPIRE limit {self._ttl_ms} NX", "EXEC"
        hit = await self.ask(location, *lines)
        return hit, hit.reply[0]

    async def _two_commands(self, location):
        hit = await self.ask(location, "INCR limit")
        if hit.reply == 1:
            await self.ask(location, f"PEXPIRE limit {self._ttl_ms}")
        return hit, hit.reply

    async def check(self):
        ttl_s = self.ttl_s
        is_atomic = self._style != self._two_commands
        # The window of a hit was opened before that ended, at worst by the fastest clock.
        lasts_s = ttl_s + max(self.site.skews_s) + ERROR_S
        lasts_s += 0 if is_atomic else EXPIRE_S_MAX
        counted = [(hit, count) for hit, count in self._hits if hit.is_acknowledged]
        openers = [hit for hit, count in counted if count == 1]
        self.count("windows", len(openers))
        for hit, count in counted:
            count_max = sum(
                self.may_know(hit, other) and other.ended_s + lasts_s > hit.began_s + hit.skew_s
                for other, _ in self._hits
            )
            if count > count_max:
                self.report(
                    "windows", "*", f"{hit}, but open windows have at most {count_max} hits"
                )
        for first in openers if is_atomic else ():
            for hit in openers:
                if hit.must_know(first) and hit.ended_s < first.began_s + ttl_s - ERROR_S:
                    self.report("early", "*", f"{hit}, within the window of {first}")
