"""Runs a healthy cluster into one fault, with requests before, during and after it."""

import asyncio
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from chaos.simulation.links import Cut, LatencyProfile
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.onset.forwards import ForwardLog
from tests.simulation.swarm.onset.hint_requests import HintRequestLog
from tests.simulation.swarm.onset.invariants import Invariants
from tests.simulation.swarm.onset.workloads import WORKLOADS, KindsOfRequest, Session
from tests.simulation.swarm.parts import faults

AFTER_S = 2.0
EARLY_INSTANCES, LATER_INSTANCES = 2, 3
"""How many instances of each workload start before the fault begins, and after."""

REQUESTS_PER_CLIENT, THINK_S_MAX = 4, 0.4


class TimedRequests(KindsOfRequest):
    """Runs in a single round. `skew_ms` is the maximum difference between wall clocks."""

    name = "timed-requests"
    lead_s = 0.6
    skew_ms = OneOf(0, 0, 0, 50, 500, 5000)

    def configure(self, options):
        changes = {"weather": LatencyProfile(spike_share=0), "clocks_ms": self.skew_ms}
        return replace(super().configure(options), partitions=16, **changes)

    @contextmanager
    def installed(self):
        self._logs = (ForwardLog(), HintRequestLog())
        with ExitStack() as stack:
            for log in self._logs:
                stack.enter_context(log.installed())
            yield

    async def run(self):
        rng = self.rng
        [fault] = self.site.round.faults
        # Clients use only the healthy nodes that have a responsive peer.
        self._entry_nodes = [
            node
            for node in self.world.names
            if node not in fault.unhealthy and len(fault.responsive_from(node)) >= 2
        ]
        self._workloads = []
        clients = []
        for kind in WORKLOADS:
            for number in range(EARLY_INSTANCES + LATER_INSTANCES):
                workload = kind(self.world, HttpPorts(self.world), f"{kind.__name__}{number}")
                self._workloads.append(workload)
                if number < EARLY_INSTANCES:
                    first_s = rng.uniform(0, self.lead_s)
                    second_s = self.lead_s + rng.uniform(-0.008, 0.008)  # races with the fault
                else:
                    first_s = second_s = self.lead_s + rng.uniform(0, fault.duration_s + AFTER_S)
                nodes = self._entry_nodes
                if kind is Session:  # it could not read its writes from across a partition
                    nodes = sorted(fault.responsive_from(rng.choice(nodes)))
                else:
                    clients.append(self._use(workload, nodes, second_s, rng.choice(kind.verbs)))
                clients.append(self._use(workload, nodes, first_s, "put"))
        await asyncio.gather(*clients)

    async def _use(self, workload, nodes, start_s, verb):
        await asyncio.sleep(start_s)
        for _ in range(REQUESTS_PER_CLIENT):
            await workload.send(self.rng.choice(nodes), verb)
            await asyncio.sleep(self.rng.uniform(0, THINK_S_MAX))
            verb = self.rng.choice(workload.verbs)

    async def check(self):
        invariants = Invariants(self.skew_ms, *self.site.round.faults, *self._logs)
        for workload in self._workloads:
            invariants.check_availability(workload)
            await workload.send(self._entry_nodes[0], "get")
            invariants.check_safety(workload)
        invariants.check_hints(self.world.sum_counters()["hints_stored"])
        self.site.violations += invariants.violations
        self.site.seen += invariants.counts


_SLOW = {"delay_s": OneOf(0.2, 0.5, 1.2)}
_SILENT = {"modes": (Cut.DROP, Cut.STALL)}
FAULTS = {
    fault.name: fault.using(
        scopes=("node", "node", "two nodes"), duration_s=OneOf(0.7, 1.5, 3.0, 6.0), weight=1
    )
    for fault in (
        *(faults.Kill, faults.PowerOff, faults.Pause, faults.HangingDisk, faults.FullDisk),
        *(fault.using(**_SILENT) for fault in (faults.Partition, faults.BrokenLink)),
        faults.OneWayLink,
        *(fault.using(**_SLOW) for fault in (faults.SlowDisk, faults.SlowNode)),
        faults.SlowLink.using(link_count=1, **_SLOW),
        faults.SlowLink.using(name="two-slow-links", link_count=2, **_SLOW),
        *(faults.BusyDisks, faults.BusyLinks, faults.BusyProcessors),
    )
}

PROFILE = Profile(
    nodes=(4, 5, 5, 5, 7),
    workloads=Choice((TimedRequests,)),
    faults=Choice(tuple(FAULTS.values())),
    rounds=(1,),
)
