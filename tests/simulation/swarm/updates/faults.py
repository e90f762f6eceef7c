"""The faults of the profile, and what they mean for the requests that meet them."""

import asyncio

from chaos.simulation.application import CLIENT
from chaos.simulation.links import Cut
from chaos.simulation.world import until
from tests.simulation.swarm.causal import faults as causal
from tests.simulation.swarm.causal.faults import is_within, outages_met_by, variant
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.parts import faults

REJOIN_S_MAX = 10.0


class Kill(faults.Kill):
    """The fault lasts until the nodes have rejoined. Clients notice their dead connections."""

    async def restart(self):
        await super().restart()
        for name in self.killed:
            self.world.network.reset(name, CLIENT)
        machines = [self.world.machines[name] for name in self.killed]
        await until(lambda: all(machine.is_serving for machine in machines), within_s=REJOIN_S_MAX)


class LostResponses(faults.Resets):
    """Responses are discarded for a moment, and then the clients' connections are reset."""

    async def disturb(self):
        network = self.world.network
        name = self.rng.choice(self.world.names)
        network.cut(name, CLIENT, Cut.DROP)
        try:
            await asyncio.sleep(0.1)
        finally:
            network.reset(name, CLIENT)
            network.heal(name, CLIENT)
        await asyncio.sleep(0.2)


SLOWDOWNS = (
    *causal.SLOWDOWNS,
    variant(faults.RandomSlowLinks, "latency", share=1, delay_s=0.02, duration_s=4.0, weight=2),
    variant(faults.SlowDisk, "slow_disk", delay_s=0.15, duration_s=4.0),
)

MILD_FAULTS = (
    *SLOWDOWNS,
    variant(faults.BrokenLink, "broken_link", duration_s=4.0, weight=2),
    variant(Kill, "kill"),
    variant(Kill, "power_off", is_silent=True),
    *(causal.FAULTS[name] for name in ("pause", "isolate")),
)
"""During these, every node but the faulty one can reach most primaries of each key."""

FAULTS = {
    fault.name: fault
    for fault in (
        *MILD_FAULTS,
        *causal.SEVERE_FAULTS,
        variant(Kill, "kill_two", "two nodes", is_silent=OneOf(False, True)),
        variant(faults.ShiftingMinority, "shifting_minority"),
        variant(faults.IsolatedCrash, "isolate_and_kill", duration_s=4.0),
        variant(LostResponses, "lost_responses", duration_s=3.0),
    )
}


def classify(request, site):
    """Record what the faults mean for a request of the round that has just settled."""
    request.settled_s = site.now_s()
    request.meets_freeze = any(
        request.began_s <= stall.began_s <= request.ended_s
        for fault in site.faults
        if fault.name == "stalls"
        for stall in fault.steps
    )
    request.faults = outages_met_by(request, site, SLOWDOWNS)
    request.is_calm = True
    for fault in request.faults:
        nodes = set() if fault.name == "broken_link" else set(fault.victims)
        is_mild = fault.name in (mild.name for mild in MILD_FAULTS)
        request.is_calm &= is_mild and nodes.isdisjoint(request.nodes)
        if fault.is_partition and is_within(request, fault) and len(request.nodes) == 1:
            is_inside = request.nodes[0] in nodes
            request.side = {name for name in site.world.names if (name in nodes) == is_inside}
