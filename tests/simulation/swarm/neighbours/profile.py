"""Runs a light application beside a heavy job, whose requests wait for seats and memory.

`writes.py`, `releases.py` and `clients.py` list the invariants. The windows and the memory budget
are scaled down and the disks are slow, so that twenty clients are enough to form queues.
"""

import asyncio
import math
from contextlib import contextmanager
from dataclasses import replace
from itertools import combinations
from unittest.mock import patch

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import until
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.neighbours.clients import NODE, SHAPES, ApplicationClient, JobClient
from tests.simulation.swarm.neighbours.polling import pollable_connections
from tests.simulation.swarm.neighbours.releases import ReleaseChecker
from tests.simulation.swarm.neighbours.writes import WriteChecker
from tests.simulation.swarm.parts import faults

PROTOCOLS = ("http", "redis")
ENDINGS = ("close", "reset", "half-close", "late half-close", "timeout", "deadline")
REPLICA = "n3"

LAG_S = 0.012
PHASE_S = 0.4
SETTLING_S = 5.0


def _some_of(values, *sizes):
    return OneOf(*(some for size in sizes for some in combinations(values, size)))


class HeavyJob(Workload):
    """The job and the application.

    Attributes:
        protocols: those that the job uses. The application uses both.
        jobs: the kinds of request that the job sends.
        endings: how the job's clients treat half of their requests. They await the others normally.
        clients: the number of the job's connections.
        in_flight_max: the setting `requests_in_flight_max`.
        has_lag: whether the event loop lags. If not, windows grow, and requests wait for memory.
    """

    name = "heavy-job"
    lead_s = PHASE_S + 3 * LAG_S
    protocols = OneOf(("http",), ("redis",), PROTOCOLS, PROTOCOLS)
    jobs = _some_of(SHAPES, 1, 1, 2, 3)
    endings = _some_of(ENDINGS, 2, 3, 4)
    clients = OneOf(12, 20)
    in_flight_max = OneOf(20, 4096, 4096)
    has_lag = OneOf(False, True, True, True)

    def configure(self, options):
        self.node_settings = {
            "requests_in_flight_max": self.in_flight_max,
            "object_bytes_max": 600_000,
            "queued_bytes_max": 2_400_000,
        }
        weather = LatencyProfile(spike_share=0, split_share=0)
        return replace(super().configure(options), commit_s=(0.02, 0.06), weather=weather)

    @contextmanager
    def installed(self):
        self.writes = WriteChecker(self.site.now_s, self.site.seen)
        self._releases = ReleaseChecker()
        with (
            patch("dynamo.api.fairness.scheduler.WINDOW_MIN", 2),
            patch("dynamo.api.memory.budget._WORK_BYTES_MIN", 0),
            pollable_connections(),
            self.writes.watching(),
            self._releases.watching(),
        ):
            yield

    async def set_up(self):
        world = self.world
        seen = self.site.seen
        self._clients = [ApplicationClient(world, name, self.site.plan, seen) for name in PROTOCOLS]
        for number in range(self.clients):
            self._clients.append(JobClient(world, number, self, self.writes, seen))
        # The keys of a job's pipeline must start together, as those of a bulk request do.
        await self.site.set_properties(DATABASES[0], {"independent_keys": True}, NODE)
        self._machine = machine = world.machines[NODE]
        gate = machine.api.gate
        gate.scheduler.on_queued = lambda: None  # the real timer gives the beats
        machine.process.context.run(machine.api.start)
        gate.record_delay = self._counted("delayed", gate.record_delay)
        gate.record_rejection = self._counted("rejected", gate.record_rejection)
        await asyncio.sleep(1)

    async def run(self):
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for client in self._clients:
                tasks.create_task(client.run(stop))
            await self._run_phase()
            for fault in self.site.round.faults:
                if NODE not in fault.victims:
                    await self._run_phase()
                await until(lambda fault=fault: fault.ended_s < math.inf, within_s=30)
                await asyncio.sleep(0.1)
            await self._run_phase()
            stop.set()
        await asyncio.sleep(SETTLING_S)
        self._releases.check_idle(self._machine.api)  # closing a connection would hide a leak

    async def check(self):
        for client in self._clients:
            client.close()
            self.site.violations += client.violations
        await asyncio.sleep(0.1)
        self._releases.check_idle(self._machine.api)
        self.site.violations += self.writes.violations() + self._releases.violations()

    def _counted(self, event, record):
        def counted(name, *arguments):
            self.site.seen[f"{event} {name[0]}"] += 1
            record(name, *arguments)

        return counted

    async def _run_phase(self):
        """Let the load run. Simulated work takes no time, so brief pauses provide the lag."""
        process = self._machine.process
        until_s = self.site.now_s() + PHASE_S
        await asyncio.sleep(LAG_S)
        while self.site.now_s() < until_s:
            if self.has_lag:
                process.pause()
            await asyncio.sleep(self.rng.uniform(LAG_S / 2, LAG_S))
            process.resume()
            await asyncio.sleep(0.0005)


class Freeze(faults.Pause):
    name = "freeze"
    victims = (NODE,)
    duration_s = 2.1

    def begin(self):
        self.site.part(HeavyJob.name).writes.record_freeze()
        super().begin()


class SlowReplica(faults.SlowNode):
    name = "slow-replica"
    delay_s = 0.2

    def choose_links(self):
        return [(NODE, REPLICA)]


FAULTS = (
    Freeze,
    faults.Pause.using(name="stall", victims=(NODE,), duration_s=0.4),
    *(
        fault.using(victims=(REPLICA,), duration_s=PHASE_S)
        for fault in (faults.Kill, faults.PowerOff, faults.Pause, SlowReplica)
    ),
)

PROFILE = Profile(
    nodes=(3, 3, 4),
    workloads=Choice((HeavyJob,)),
    faults=Choice(FAULTS, counts=(0, 1, 1, 1, 1)),
    rounds=(1, 1, 1, 2),
)
