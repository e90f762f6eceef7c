"""Clients that create keys in a sloppy bucket, and list them.

incomplete  A listing includes every key that was acknowledged before it began, or it fails. This is
            not guaranteed if a disk, and with it some hints, has been lost.
flushed     It includes no key that was acknowledged before a successful flush began.
"""

from tests.simulation.swarm.engine.guarantees import Needs
from tests.simulation.swarm.engine.workload import Workload


class Listings(Workload):
    name = "listings"
    tolerates_flushes = True

    async def set_up(self):
        self._acknowledged = {}

    async def step(self, _client):
        if self.rng.random() < 0.3:
            await self._list()
            return
        key = f"k{self.new_number()}"
        began_s = self.site.now_s()
        if not (await self.http("PUT", f"keys/{key}", "value", keys=[key])).failure:
            self._acknowledged[key] = (began_s, self.site.now_s())

    async def check(self):
        await self.insist(self._list)

    async def _list(self):
        site = self.site
        written = dict(self._acknowledged)
        flushes = site.flushes.get(self.bucket, ())
        flushed_s = max((began_s for began_s, end_s in flushes if end_s < site.now_s()), default=0)
        response = await self.http("GET", "keys?keys=true", keys=["any"], needs=Needs.ALL_BUT_ONE)
        for key, (began_s, ended_s) in {} if response.failure else written.items():
            if key in response.json["keys"]:
                if ended_s < flushed_s:
                    self.report("flushed", key, f"it is listed after a flush at {flushed_s:.3f} s")
            elif not site.loses_data and not site.may_be_flushed(self.bucket, began_s):
                self.report("incomplete", key, f"it is not listed at {site.now_s():.3f} s")
        return response
