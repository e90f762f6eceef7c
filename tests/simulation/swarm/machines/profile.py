"""Runs a cluster with several nodes per machine through faults, moves and changes of its unit."""

import asyncio
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from dynamo.core.cluster.placement import QuorumUnit
from dynamo.errors import DynamoError
from dynamo.features.dumps.node import dump_reader
from tests.simulation.support.restoring import take_dump
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.guarantees import DETECTION_S
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.site import RECOVERY_S_MAX
from tests.simulation.swarm.machines.invariants import Invariants
from tests.simulation.swarm.machines.members import Members
from tests.simulation.swarm.machines.workloads import WORKLOADS
from tests.simulation.swarm.onset.workloads import BUCKET_TYPES, KindsOfRequest, RedisString
from tests.simulation.swarm.parts import faults

LAYOUTS = ((2, 2, 2), (2, 2, 2), (3, 2, 2), (4, 1, 1), (3, 2, 1), (2, 2, 1, 1), (2, 2), (3, 1))
MOVES = ("replace_node", "add_node", "remove_node", "add_machine", "remove_machine")
SCRIPTS = ("put", "put", "put get", "put delete", "put get delete")
DUMP_ATTEMPTS = 3
HINTS_S_MAX = 3.0


class MachineQuorums(KindsOfRequest):
    """Sends requests from before each fault begins, and takes a dump before it ends.

    Attributes:
        layouts: the choices of the number of data nodes on each machine.
        gateway: the machine of an additional node that holds no data.
        quorum_unit: the setting with which the cluster is founded.
        moves: the choices of a membership change that begins at about the same time as a fault.
        switch_delays_s: the choices of when to change `quorum_unit`, from the start of a round. A
            cluster that does not count machines always does so, and others do in some rounds.
    """

    name = "machine-quorums"
    layouts = LAYOUTS
    gateway = OneOf(None, None, None, "m1", "gateway")
    n = OneOf(2, 3, 3, 3, 3, 3, 4, 5)
    quorum_unit = OneOf("machine", "machine", "node")
    moves = (None,) * 7 + MOVES
    switch_delays_s = (0.05, 0.2, 0.4, 1.0, 2.5, 4.0)
    switch_share = 0.15

    def configure(self, options):
        self.layout = self.rng.choice([one for one in self.layouts if sum(one) == options.nodes])
        self.n = min(self.n, options.nodes)
        options = super().configure(options)
        types = {name: given | {"n_val": self.n} for name, given in BUCKET_TYPES.items()}
        settings = {"quorum_unit": self.quorum_unit, "stragglers_s_max": 3.0}
        cluster = replace(options.cluster, bucket_types=types, **settings)
        # A wide range of commit latencies exposes a premature acknowledgement.
        return replace(options, cluster=cluster, commit_s=(0.0005, 0.015))

    def installed(self):
        return patch.object(dump_reader, "HINTS_S_MAX", HINTS_S_MAX)

    def prepare_machines(self, world):
        self._members = Members(world, self)
        self._invariants = Invariants(world, self._members, self)

    async def prepare_round(self):
        self.lead_s = self.rng.uniform(0.001, self.rng.choice((0.05, 0.5)))
        self._unit = self._members.placement.quorum_unit
        self._switches = self._unit is QuorumUnit.NODE or self.rng.random() < self.switch_share
        if move := self.rng.choice(self.moves):
            await self._members.begin_move(move)

    async def run(self):
        members = self._members
        [fault] = self.site.round.faults
        periods = [(0, self.lead_s), (self.lead_s, 2), (self.lead_s + DETECTION_S, 0.05)]
        async with self.site.round.fault_hold:
            async with asyncio.TaskGroup() as tasks:
                for kind in WORKLOADS:
                    for start_s, length_s in periods:
                        delay_s = start_s + self.rng.uniform(0, length_s)
                        tasks.create_task(self._run_client(kind, fault, delay_s))
                if self._switches:
                    await asyncio.sleep(self.rng.choice(self.switch_delays_s))
                    await members.switch_unit(self.rng.choice(self._serving(fault.others)))
            is_tolerated = len(fault.machines) == 1 and len(members.data_nodes) > 2
            is_switched_on = members.placement.quorum_unit is QuorumUnit.MACHINE
            await self._dump(fault.others, must_succeed=is_tolerated and is_switched_on)
            if fault.is_partition:
                await self._dump(fault.victims, must_succeed=False)

    async def finish_round(self):
        members = self._members
        await self._wait_for_unit()
        if self._switches and members.placement.quorum_unit is self._unit:  # the fault prevented it
            await members.switch_unit(self.world.names[0])
            await self._wait_for_unit()
        assert (members.placement.quorum_unit is not self._unit) == self._switches
        members.finish_move()
        await self._dump(self.world.names, must_succeed=True)

    async def check(self):
        self.site.violations += self._invariants.violations
        self.site.seen += self._invariants.counts + self._members.changes

    async def _wait_for_unit(self):
        await asyncio.sleep(1)
        await until(
            lambda: self._members.placement.quorum_unit is not QuorumUnit.MACHINE_PENDING,
            within_s=RECOVERY_S_MAX,
            every_s=0.5,
        )
        await self.site.wait_until_settled()

    async def _run_client(self, kind, fault, delay_s):
        await asyncio.sleep(delay_s)
        workload = kind(self.world, HttpPorts(self.world), f"{kind.__name__}{self.new_number()}")
        if not isinstance(workload, RedisString):  # the Redis protocol has no contexts
            workload.context_share = 1.0
        stays_reachable = isinstance(fault, faults.Partition | faults.SlowDisk)
        for verb in self.rng.choice(SCRIPTS).split():
            nodes = self._serving(self.world.names if stays_reachable else fault.others)
            if verb not in kind.verbs or not nodes:
                return
            counts_machines = self._members.counts_machines
            await workload.send(self.rng.choice(nodes), verb)
            counts_machines &= self._members.counts_machines
            self._invariants.check_response(workload, fault, counts_machines=counts_machines)

    def _serving(self, nodes):
        return [node for node in nodes if self.world.machines[node].is_serving]

    async def _dump(self, nodes, *, must_succeed):
        """Take and check a dump. A new placement can interrupt it, so it gets several attempts."""
        errors = []
        for _ in range(DUMP_ATTEMPTS if must_succeed else 1):
            if not (serving := self._serving(nodes)):
                return
            try:
                dump = await take_dump(self.world, self.rng.choice(serving))
            except (DynamoError, ProcessDied) as error:  # a node that has left is retired
                errors.append(repr(error))
            else:
                self._invariants.check_dump(dump)
                return
        self.count("dump rejected")
        if must_succeed:
            self.report("dump fails", "*", f"at {self.site.now_s():.3f} s: {errors[-1]}")


SCOPES = ("machine", "machine", "machine", "node", "node of each machine", "machine and node")
KILL, POWER_OFF, PAUSE, SLOW_DISK, ISOLATE = FAULTS = tuple(
    fault.using(scopes=SCOPES, duration_s=0.1)
    for fault in (
        *(faults.Kill, faults.PowerOff, faults.Pause),
        faults.SlowDisk.using(delay_s=0.4),
        faults.Partition.using(weight=2),
    )
)

PROFILE = Profile(
    nodes=tuple(map(sum, LAYOUTS)),
    workloads=Choice((MachineQuorums,)),
    faults=Choice(FAULTS),
    rounds=(2,),
)
