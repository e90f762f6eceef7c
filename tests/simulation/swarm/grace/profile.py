"""Stalls links and nodes for less than the grace period, which may cost only latency."""

import asyncio
from dataclasses import replace

from chaos.simulation.links import Cut
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.grace.clients import WORKLOADS, LargeValues, SequentialClient
from tests.simulation.swarm.onset.workloads import KindsOfRequest
from tests.simulation.swarm.parts import faults

RECOVERY_S = 0.7
CLIENTS_PER_WORKLOAD = 3


class SequentialClients(KindsOfRequest):
    """Each round has new clients. Some start before the stall, so it meets requests in flight.

    Attributes:
        machines: how many machines the nodes share; 0 gives each node its own.
        extra_reads, extra_writes: by how much R and W exceed a majority, as far as N allows.
        value_bytes: the size of the values in the `LargeValues` workload.
    """

    name = "sequential-clients"
    lead_s = 0.05
    n = OneOf(1, 2, 3, 3, 3, 3, 4, 5)
    machines = OneOf(0, 0, 0, 0, 2, 3, 6)
    extra_reads = extra_writes = OneOf(0, 0, 0, 0, 1, 2)
    value_bytes = OneOf(2_000, 20_000, 300_000, USUAL_TIMEOUT_BYTES_MAX + 1)
    cluster_settings = {"quorum_unit": "node"}

    def configure(self, options):
        self.n = n = min(self.n, options.nodes)
        r, w = (min(n // 2 + 1 + extra, n) for extra in (self.extra_reads, self.extra_writes))
        self.sloppy_properties = {"n_val": n, "r": r, "w": w, "sloppy_quorum": True}
        return replace(super().configure(options), partitions=16)

    def prepare_machines(self, world):
        for number, machine in enumerate(world.machines.values() if self.machines else ()):
            machine.settings["machine"] = f"m{number % self.machines + 1}"

    async def set_up(self):
        await super().set_up()
        self._clients = []

    async def prepare_round(self):
        self._new = []
        for kind in WORKLOADS * CLIENTS_PER_WORKLOAD:
            name = f"{kind.__name__}{self.new_number()}"
            workload = kind(self.world, HttpPorts(self.world), name, self.n)
            if kind is LargeValues:
                workload.value_bytes = self.value_bytes
            self._new.append(SequentialClient(self.world, workload))
        self._clients += self._new
        await asyncio.gather(*(client.prepare() for client in self._new))
        await asyncio.sleep(RECOVERY_S)

    async def run(self):
        [stall] = self.site.round.faults
        latest_s = (self.lead_s, self.lead_s + stall.duration_s)
        await asyncio.gather(
            *(client.run(self.rng.uniform(0, self.rng.choice(latest_s))) for client in self._new)
        )

    async def check(self):
        await asyncio.gather(*(client.send("get") for client in self._clients))
        for client in self._clients:
            self.count(type(client.workload).__name__)
            self.site.violations += client.violations()


_BRIEF = {"scopes": ("some machines",), "duration_s": OneOf(0.15, 0.3, 0.5, 0.7, 0.8, 0.9)}
PAUSE = faults.Pause.using(**_BRIEF)
PARTITION, ISOLATION, ONE_WAY, RANDOM_LINKS = (
    fault.using(modes=(Cut.STALL,), weight=1, **_BRIEF)
    for fault in (faults.Partition, faults.Isolation, faults.OneWayPartition, faults.RandomLinks)
)
STALLS = (PAUSE, PARTITION, ISOLATION, ONE_WAY, RANDOM_LINKS)

PROFILE = Profile(
    nodes=(3, 4, 5, 5, 6, 7, 9),
    workloads=Choice((SequentialClients,)),
    faults=Choice(STALLS),
    rounds=(5,),
)
