"""Tests the path from the client to the node, by delivering requests late and twice.

`abandoned.py`, `deadlines.py`, `forwarded.py` and `resent.py` list the invariants. They depend on
the exact timing of each outage, so the workload causes its outages itself.
"""

import asyncio
from contextlib import AsyncExitStack

from chaos.simulation.application import CLIENT
from chaos.simulation.links import Cut
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.late.abandoned import HttpWrite, PythonWrite, RedisWrite
from tests.simulation.swarm.late.deadlines import run_delayed_writes
from tests.simulation.swarm.late.forwarded import freeze_coordinator
from tests.simulation.swarm.late.resent import ResentWrite

OUTAGES = ("client link", "node network", "freeze")
HOUR_MS = 3_600_000
WRITES_PER_CLIENT = 4


class LateWrites(Workload):
    """Runs in a single round.

    Attributes:
        outages: the kinds of outage in which clients abandon writes. Each lasts `outage_s`.
        coordinator_freezes_s: the duration of each freeze that interrupts forwarded writes.
        resent_writes: the number of writes that are delivered twice.
        sends_keys: false makes the clients resend writes without the retry headers.
        clock_skews_ms: the skews of the first nodes while a proxy delays writes. If all nodes have
            the same skew, it is the client's clock that is wrong.
    """

    name = "late-writes"
    # Short, so that tombstones are collected soon, but longer than the shortest freezes.
    cluster_settings = {"stragglers_s_max": 3.0}
    outages = OneOf(OUTAGES[:2], OUTAGES[1:], OUTAGES[::-2])
    outage_s = OneOf(2.1, 2.5, 7.0)
    coordinator_freezes_s = OneOf((2.1,), (2.9,), (2.9,), (7.0,))
    resent_writes = 40
    sends_keys = True
    clock_skews_ms = OneOf((), (HOUR_MS,), (-HOUR_MS,), (HOUR_MS,) * 5, (-HOUR_MS,) * 5)

    async def run(self):
        world = self.world
        abandoned = []
        resent = [
            ResentWrite(world, f"resent{number}", sends_keys=self.sends_keys)
            for number in range(self.resent_writes)
        ]
        for number, outage in enumerate(self.outages):
            abandoned += await self._abandon_writes(f"outage{number}", outage)
        for number, duration_s in enumerate(self.coordinator_freezes_s):
            abandoned += await freeze_coordinator(world, f"forwarded{number}", duration_s)
        await asyncio.gather(*(write.run() for write in resent))
        await asyncio.gather(*(write.check() for write in abandoned))
        abandoned += await run_delayed_writes(world, self.clock_skews_ms)
        self.site.seen.update(f"resent across {write.event}" for write in resent)
        self.site.seen.update(f"abandoned {write}" for write in abandoned)
        for write in abandoned + resent:
            self.site.violations += write.violations

    async def _abandon_writes(self, name, outage):
        world = self.world
        node = self.rng.choice(world.names)
        clients = (PythonWrite, HttpWrite, RedisWrite) if outage == "freeze" else (PythonWrite,)
        writes = [
            client(world, f"{name}-{number}")
            for number, client in enumerate(clients * WRITES_PER_CLIENT)
        ]
        async with AsyncExitStack() as stack:
            await asyncio.gather(*(write.prepare(node, stack) for write in writes))
            self.site.note(f"{outage} of {node} for {self.outage_s} s")
            if outage == "freeze":
                world.pause(node)
                world.loop.call_later(self.outage_s, world.resume, node)
            else:
                peers = [peer for peer in world.names if peer != node and outage == "node network"]
                for host in (CLIENT, *peers):
                    world.network.cut(host, node, Cut.STALL)
                    world.network.cut(node, host, Cut.STALL)
                world.loop.call_later(self.outage_s, world.network.heal_all)
            sending = (write.send() for write in writes)
            await asyncio.gather(asyncio.sleep(self.outage_s + 2), *sending)
        await world.wait_until_healthy()
        return writes


PROFILE = Profile(nodes=(3, 3, 4, 5), workloads=Choice((LateWrites,)), rounds=(1,))
