"""The faults of a round, and what they mean for the requests that meet them."""

import asyncio

from chaos.simulation.application import CLIENT
from chaos.simulation.links import Cut
from chaos.simulation.world import until
from tests.simulation.swarm.causal.faults import DURATIONS_S, Faults
from tests.simulation.swarm.updates.plans import MILD_FAULTS

LATENCY_S = 0.02
SLOW_COMMIT_S = 0.15
REJOIN_S_MAX = 10.0


class UpdateFaults(Faults):
    """Has a method for each fault of a plan. A fault is over when its method returns."""

    def classify(self, request, fault):
        """Record what the faults mean for a request of the round that has just settled."""
        request.settled_s = self._site.now_s()
        request.is_calm = True
        request.meets_freeze = fault == "stalls" and any(
            request.began_s <= stall.began_s <= request.ended_s for stall in self._slow_periods
        )
        for period in self._periods:
            if request.ended_s < period.began_s or period.recovered_s < request.began_s:
                continue
            request.faults.append(period)
            if fault not in MILD_FAULTS or not period.nodes.isdisjoint(request.nodes):
                request.is_calm = False
            is_within = period.began_s < request.began_s and request.ended_s < period.ended_s
            if period.is_partition and is_within and len(request.nodes) == 1:
                is_inside = request.nodes[0] in period.nodes
                names = self._world.names
                request.side = {name for name in names if (name in period.nodes) == is_inside}

    async def kill(self, count=1, *, silent=False):
        """The fault lasts until the nodes have rejoined. Clients notice their dead connections."""
        await super().kill(count, silent=silent)
        period = self._periods[-1]
        for name in sorted(period.nodes):
            self._world.network.reset(name, CLIENT)
        machines = [self._world.machines[name] for name in period.nodes]
        await until(lambda: all(machine.is_serving for machine in machines), within_s=REJOIN_S_MAX)
        period.ended_s = self._site.now_s()

    async def latency(self):
        """All nodes are far apart, so that most requests for a key overlap."""
        links = self._world.network.links_among(self._world.names)
        for link in links:
            link.base_s += LATENCY_S
        await asyncio.sleep(max(DURATIONS_S))
        for link in links:
            link.base_s -= LATENCY_S

    async def slow_disk(self):
        machine = self._world.machines[self._rng.choice(self._world.names)]
        usual = machine.stall_s
        machine.stall_s = lambda: SLOW_COMMIT_S
        await asyncio.sleep(max(DURATIONS_S))
        machine.stall_s = usual

    async def broken_link(self):
        """Two nodes cannot reach each other, but each of them reaches all the others."""
        one, other = self._rng.sample(self._world.names, 2)
        mode = self._rng.choice([*Cut])
        self._world.trace.note_readable_event(f"the link {one}-{other} is cut: {mode.value}")
        period = self._begin(())
        self._world.network.cut(one, other, mode)
        self._world.network.cut(other, one, mode)
        await asyncio.sleep(max(DURATIONS_S))
        self._world.network.heal_all()
        self._end(period)

    async def shifting_minority(self):
        """One node after another is cut off, so that each key has several Paxos terms."""
        for name in self._rng.sample(self._world.names, 3):
            await self._cut([name], duration_s=min(DURATIONS_S))

    async def isolate_and_kill(self):
        """A node stores writes that it cannot send, and is killed before they time out."""
        name = self._rng.choice(self._world.names)
        period = self._begin([name])
        period.is_crash = True
        for other in sorted(set(self._world.names) - {name}):
            self._world.network.cut(name, other, Cut.DROP)
        await asyncio.sleep(0.03)
        self._site.stopped = {name}
        self._world.crash(name)
        self._world.network.heal_all()
        await asyncio.sleep(max(DURATIONS_S))
        await self._world.start(name)
        self._end(period)

    async def lost_responses(self):
        """Responses are discarded for a moment, and then the clients' connections are reset."""
        network = self._world.network
        period = self._begin(())
        for _ in range(10):
            name = self._rng.choice(self._world.names)
            network.cut(name, CLIENT, Cut.DROP)
            await asyncio.sleep(0.1)
            network.reset(name, CLIENT)
            network.heal_all()
            await asyncio.sleep(0.2)
        self._end(period)
