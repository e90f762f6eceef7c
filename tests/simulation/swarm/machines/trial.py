"""Runs a cluster with several nodes per machine through faults, moves and changes of its unit."""

import asyncio
from itertools import count
from unittest.mock import patch

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.cluster.placement import QuorumUnit
from dynamo.errors import DynamoError
from dynamo.features.dumps.node import dump_reader
from dynamo.features.redis.api.databases import DATABASES
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.checks import Violation
from tests.simulation.support.restoring import take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.machines.faults import DETECTION_S, Fault
from tests.simulation.swarm.machines.invariants import Invariants
from tests.simulation.swarm.machines.site import Site
from tests.simulation.swarm.machines.workloads import WORKLOADS
from tests.simulation.swarm.onset.workloads import BUCKET_TYPES, SLOPPY_DATABASE, RedisString

SCRIPTS = ("put", "put", "put get", "put delete", "put get delete")
DUMP_ATTEMPTS = 3
HINTS_S_MAX = 3.0
RECOVERY_S_MAX = 300


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    nodes = sum(plan.layout) + (1 if plan.gateway else 0)
    bucket_types = {name: given | {"n_val": plan.n} for name, given in BUCKET_TYPES.items()}
    options = WorldOptions(
        nodes=nodes,
        seeds=nodes,
        partitions=8,
        commit_s=(0.0005, 0.015),  # a wide range exposes a premature acknowledgement
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(
            bucket_types=bucket_types, quorum_unit=plan.quorum_unit, stragglers_s_max=3.0
        ),
        keep_all=keep_all,
    )
    with patch.object(dump_reader, "HINTS_S_MAX", HINTS_S_MAX):
        return in_world(seed, options, lambda world: _Trial(world, plan).run())


class _Trial:
    def __init__(self, world, plan):
        self._world = world
        self._plan = plan
        self._rng = world.rng("trial")
        self._ports = HttpPorts(world)
        self._site = Site(world, plan)
        self._invariants = Invariants(world, self._site, plan)
        self._key_numbers = count()

    async def run(self):
        world = self._world
        world.trace.note_readable_event(str(self._plan))
        await world.start_all()
        database = DATABASES[SLOPPY_DATABASE]
        sloppy = {"sloppy_quorum": True}
        await world.call("n1", lambda node: node.bucket_properties.change(database, sloppy))
        await self._wait_until_settled()
        unit = QuorumUnit[self._plan.quorum_unit.upper()]
        for planned in self._plan.rounds:
            await self._run_round(planned)
            if planned.switch_after_s is not None:
                if self._site.placement.quorum_unit is unit:  # the fault prevented the change
                    await self._site.switch_unit(world.names[0])
                    await self._wait_until_settled()
                unit = QuorumUnit.MACHINE if unit is QuorumUnit.NODE else QuorumUnit.NODE
            assert self._site.placement.quorum_unit is unit
        await self._dump(world.names, must_succeed=True)
        return Result(
            violations=self._invariants.violations,
            digest=world.trace.digest(),
            trace=str(world.trace),
            seen=self._invariants.counts + self._site.changes + world.sum_counters(),
            troubles=len(self._plan.rounds),
            callbacks=world.loop.callbacks_run,
            virtual_s=world.loop.time(),
        )

    async def _run_round(self, planned):
        rng = self._rng
        site = self._site
        if planned.move:
            await site.begin_move(planned.move)
        fault = Fault(self._world, site, planned, rng)
        onset_s = rng.uniform(0, rng.choice((0.05, 0.5)))
        periods = [(0, onset_s), (onset_s, 2), (onset_s + DETECTION_S, 0.05)]
        async with asyncio.TaskGroup() as tasks:
            for kind in WORKLOADS:
                for start_s, length_s in periods:
                    delay_s = start_s + rng.uniform(0, length_s)
                    tasks.create_task(self._run_client(kind, fault, delay_s))
            if planned.switch_after_s is not None:
                tasks.create_task(self._switch_unit(fault, planned.switch_after_s))
            await asyncio.sleep(onset_s)
            fault.begin()
        is_tolerated = len(fault.machines) == 1 and len(site.data_nodes) > 2
        is_switched_on = site.placement.quorum_unit is QuorumUnit.MACHINE
        await self._dump(fault.survivors, must_succeed=is_tolerated and is_switched_on)
        if fault.kind == "isolate":
            await self._dump(fault.victims, must_succeed=False)
        await fault.end()
        await self._wait_until_settled()
        site.finish_move()

    async def _switch_unit(self, fault, delay_s):
        await asyncio.sleep(delay_s)
        await self._site.switch_unit(self._rng.choice(fault.survivors))

    async def _run_client(self, kind, fault, delay_s):
        await asyncio.sleep(delay_s)
        workload = kind(self._world, self._ports, f"{kind.__name__}{next(self._key_numbers)}")
        if not isinstance(workload, RedisString):  # the Redis protocol has no contexts
            workload.context_share = 1.0
        for verb in self._rng.choice(SCRIPTS).split():
            nodes = self._serving(fault.entry_nodes)
            if verb not in kind.verbs or not nodes:
                return
            counts_machines = self._site.counts_machines
            await workload.send(self._rng.choice(nodes), verb)
            counts_machines &= self._site.counts_machines
            self._invariants.check_response(workload, fault, counts_machines=counts_machines)

    def _serving(self, nodes):
        return [node for node in nodes if self._world.machines[node].is_serving]

    async def _dump(self, nodes, *, must_succeed):
        """Take and check a dump. A new placement can interrupt it, so it gets several attempts."""
        errors = []
        for _ in range(DUMP_ATTEMPTS if must_succeed else 1):
            if not (serving := self._serving(nodes)):
                return
            try:
                dump = await take_dump(self._world, self._rng.choice(serving))
            except DynamoError as error:
                errors.append(repr(error))
            else:
                self._invariants.check_dump(dump)
                return
        self._invariants.counts["machines: dump rejected"] += 1
        if must_succeed:
            text = f"at {self._world.loop.time():.3f} s: {errors[-1]}"
            self._invariants.violations.append(Violation(rule="dump fails", key="*", text=text))

    async def _wait_until_settled(self):
        """Wait for moves and for a change of the unit to finish, but not for hinted handoff."""
        for _ in range(RECOVERY_S_MAX):
            await asyncio.sleep(1)
            await self._world.restart_exited_nodes()
            unfinished = self._world.describe_disagreements()
            if self._serving(self._world.names) != self._world.names:
                unfinished.append("a node is not serving")
            if self._site.placement.quorum_unit is QuorumUnit.MACHINE_PENDING:
                unfinished.append("the change of the quorum unit is pending")
            if not unfinished:
                return
        raise TimeoutError("; ".join(unfinished))
