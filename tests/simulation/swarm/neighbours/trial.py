"""Runs a light application beside a heavy job, whose requests wait for seats and memory.

`writes.py`, `releases.py` and `clients.py` list the invariants. The windows and the memory budget
are scaled down and the disks are slow, so that twenty clients are enough to form queues.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.neighbours.clients import NODE, ApplicationClient, JobClient
from tests.simulation.swarm.neighbours.plans import PROTOCOLS
from tests.simulation.swarm.neighbours.polling import pollable_connections
from tests.simulation.swarm.neighbours.releases import ReleaseChecker
from tests.simulation.swarm.neighbours.writes import WriteChecker

LAG_S = 0.012
PHASE_S = 0.4
SETTLING_S = 5.0


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=8,
        commit_s=(0.02, 0.06),
        weather=LatencyProfile(spike_share=0, split_share=0),
        settings=replace(
            WorldOptions().settings,
            requests_in_flight_max=plan.in_flight_max,
            object_bytes_max=600_000,
            queued_bytes_max=2_400_000,
        ),
        keep_all=keep_all,
    )
    with (
        patch("dynamo.api.fairness.scheduler.WINDOW_MIN", 2),
        patch("dynamo.api.memory.budget._WORK_BYTES_MIN", 0),
        pollable_connections(),
    ):
        return in_world(seed, options, lambda world: _Trial(world, plan).run())


class _Trial:
    def __init__(self, world, plan):
        self._world = world
        self._plan = plan
        self._rng = world.rng("faults")
        self._seen = Counter()
        self._writes = WriteChecker(world.loop.time, self._seen)
        self._releases = ReleaseChecker()
        self._clients = [
            ApplicationClient(world, protocol, plan, self._seen) for protocol in PROTOCOLS
        ]
        for number in range(plan.clients):
            self._clients.append(JobClient(world, number, plan, self._writes, self._seen))

    async def run(self):
        world = self._world
        world.trace.note_readable_event(str(self._plan))
        serve_clients(world)
        with self._writes.watching(), self._releases.watching():
            await world.start_all()
            # The keys of a job's pipeline must start together, as those of a bulk request do.
            changes = {"independent_keys": True}
            await world.call(
                NODE, lambda node: node.bucket_properties.change(DATABASES[0], changes)
            )
            machine = world.machines[NODE]
            machine.api.gate.scheduler.on_queued = lambda: None  # the real timer gives the beats
            machine.process.context.run(machine.api.start)
            gate = machine.api.gate
            gate.record_delay = self._counted("delayed", gate.record_delay)
            gate.record_rejection = self._counted("rejected", gate.record_rejection)
            await asyncio.sleep(1)
            with application(world):
                await self._run_load()
                # Closing a connection releases its memory, which would hide a leak.
                self._releases.check_idle(machine.api)
                for client in self._clients:
                    client.close()
                await asyncio.sleep(0.1)
                self._releases.check_idle(machine.api)
        return self._result()

    def _counted(self, event, record):
        def counted(name, *arguments):
            self._seen[f"{event} {name[0]}"] += 1
            record(name, *arguments)

        return counted

    async def _run_load(self):
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for client in self._clients:
                tasks.create_task(client.run(stop))
            await self._run_phase()
            for fault in self._plan.faults:
                self._seen[f"trouble {fault}"] += 1
                await self._inject(fault)
            await self._run_phase()
            stop.set()
        await asyncio.sleep(SETTLING_S)

    async def _run_phase(self):
        """Let the load run. Simulated work takes no time, so brief pauses provide the lag."""
        process = self._world.machines[NODE].process
        until_s = self._world.loop.time() + PHASE_S
        await asyncio.sleep(LAG_S)
        while self._world.loop.time() < until_s:
            if self._plan.has_lag:
                process.pause()
            await asyncio.sleep(self._rng.uniform(LAG_S / 2, LAG_S))
            process.resume()
            await asyncio.sleep(0.0005)

    async def _inject(self, fault):
        world = self._world
        replica = world.names[-1]
        if fault in ("freeze", "stall"):
            if fault == "freeze":
                self._writes.record_freeze()
            world.pause(NODE)
            await asyncio.sleep(2.1 if fault == "freeze" else 0.4)
            world.resume(NODE)
            await asyncio.sleep(0.1)
        elif fault == "dead replica":
            world.crash(replica, silent=self._rng.random() < 0.5)
            await self._run_phase()
            await world.start(replica)
        elif fault == "frozen replica":
            world.pause(replica)
            await self._run_phase()
            world.resume(replica)
        else:
            link = world.network.link(NODE, replica)
            link.base_s += 0.2
            await self._run_phase()
            link.base_s -= 0.2

    def _result(self):
        world = self._world
        violations = self._writes.violations() + self._releases.violations()
        for client in self._clients:
            violations += client.violations
        return Result.of(
            world,
            violations=violations,
            seen=self._seen,
            troubles=len(self._plan.faults),
        )
