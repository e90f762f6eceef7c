"""Sessions with a short TTL, which one location renews for a while and then makes permanent.

renewal   a session lives as long as it is renewed in time, whatever the other locations think of it
"""

from tests.simulation.swarm.checkers.knowledge import ERROR_S
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.workloads.application import Application


class Renewals(Application):
    name = "renewals"
    ttl_s = OneOf(1.5, 2.5, 4.0)

    async def set_up(self):
        self._kept = []

    async def run(self):
        await self.spawn(4.0, self._story)

    async def _story(self, key):
        location = self.any_location()
        ttl_s = self.ttl_s
        ttl_ms = round(1000 * ttl_s)
        until_s = self.site.now_s() + self.rng.uniform(2, 20)
        last = await self.ask(location, f"SET {key} v PX {ttl_ms}")
        while last.is_acknowledged and last.reply:
            await self.pause(ttl_s / 3)
            is_last = self.site.now_s() > until_s or self.is_over
            line = f"GETEX {key} " + ("PERSIST" if is_last else f"PX {ttl_ms}")
            renewal = await self.ask(location, line)
            is_in_time = renewal.ended_s < last.began_s + ttl_s - ERROR_S
            if renewal.reply is None and is_in_time and renewal.must_know(last):
                self.report("renewal", key, f"{renewal}, after {last}")
            if is_last:
                if renewal.reply == "v":
                    self._kept.append((key, renewal))
                return
            last = renewal

    async def check(self):
        for key, renewal in self._kept:
            for read in await self.read_everywhere(f"GET {key}"):
                if read.reply is None:
                    self.report("renewal", key, f"{read}, after {renewal}")
