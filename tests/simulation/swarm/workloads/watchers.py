"""Passive watches of the other workloads' buckets, which must not disturb those workloads.

diverged  In the end, the last event of each key of an HTTP bucket equals a read.
"""

import asyncio
from contextlib import suppress

from tests.simulation.support.watching import WatchConnection, values_in
from tests.simulation.swarm.engine.ports import CONNECT_S, ask_http
from tests.simulation.swarm.engine.site import path_of
from tests.simulation.swarm.engine.workload import Workload

CONVERGENCE_S = 10.0


class Watchers(Workload):
    name = "watchers"
    weight = 2

    async def set_up(self):
        self._connections = {}
        for workload in self.site.workloads:
            if workload is not self:
                self.site.in_background(self._follow(workload.bucket))

    async def run(self):
        pass

    async def _follow(self, bucket):
        while True:
            with suppress(OSError):
                node = self.any_node()
                async with asyncio.timeout(CONNECT_S):
                    connection = await WatchConnection.open(
                        node, f"{path_of(bucket)}/watch?prefix="
                    )
                self._connections[bucket] = connection
                process = self.world.machines[node].process
                while self.world.machines[node].process is process:  # a power cut closes nothing
                    if (await asyncio.wait([connection.closed], timeout=0.5))[0]:
                        break
                connection.transport.abort()
            await asyncio.sleep(0.5)

    async def check(self):
        await asyncio.sleep(CONVERGENCE_S)
        for bucket, connection in self._connections.items():
            self.count("events", len(connection.events))
            if bucket.bucket_type not in (b"redis", b"counters", b"sets"):
                await self._compare(path_of(bucket), connection.events)

    async def _compare(self, path, events):
        shown = {event["key"]: values_in(event) for event in events if "key" in event}
        listing = await self._get(f"{path}/keys?keys=true")
        for key in sorted({*shown, *listing.json["keys"]}):
            values = sorted((await self._get(f"{path}/keys/{key}/versions")).values)
            if shown.get(key, []) != values:
                self.report("diverged", key, f"a watch shows {shown.get(key)}, and a read {values}")

    def _get(self, path):
        return self.insist(lambda: ask_http(self.any_node(), "GET", path))
