"""The state that the parts of one simulation share."""

import asyncio
import math
import random
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import permutations

from chaos.simulation.front_ends import serve_clients
from chaos.simulation.world import until
from dynamo.core.ids import Bucket
from tests.simulation.support.calm import wait_for_recovery
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.service import JudgedWorld
from tests.simulation.swarm.engine.guarantees import GuaranteeTable
from tests.simulation.swarm.engine.ports import ask_http

RECOVERY_S_MAX = 300


class Site:
    """The cluster under test, and what has happened to it.

    Attributes:
        world: the cluster that the faults and operations affect.
        regions: the clusters that share buckets with it.
        globe: operates the link between the regions, if there are any.
        lost_regions: for each region that was removed, the time before which all of its writes had
            been replicated.
        parts: all parts of the plan.
        resources: closes clients after the checks.
        clusters: all clusters on the network, including the targets of restores.
        workloads: the running workloads.
        faults: the faults so far, including those of the current round that have yet to begin.
        round: the timing of the current round.
        leaving: the nodes that an operator has asked to leave. Clients avoid them.
        flushes: by bucket, the start and end of each flush that may have taken effect.
        round_trip_s: the usual round-trip time between nodes, if it is significant.
        full_until_s: until then, a workload may have filled the disks.
        n_val_max: the highest `n_val` so far. The cluster keeps at least this many machines.
    """

    def __init__(self, seed, plan):
        self.seed = seed
        self.plan = plan
        self.world = None
        self.regions = []
        self.globe = None
        self.lost_regions = {}
        self.parts = []
        self.clusters = []
        self.resources = AsyncExitStack()
        self.workloads = []
        self.faults = []
        self.round = None
        self.leaving = set()
        self.flushes = {}
        self.round_trip_s = 0.0
        self.full_until_s = -math.inf
        self.n_val_max = 3
        self.task_group = None
        self._background = []
        self.guarantees = GuaranteeTable(self)
        self.violations = []
        self.seen = Counter()
        self._labels = Counter()

    def new_rng(self, label):
        """A generator that depends on the seed, the label and the label's earlier uses."""
        self._labels[label] += 1
        return random.Random(f"{self.seed}/{label}/{self._labels[label]}")

    def now_s(self):
        return self.world.loop.time()

    def in_background(self, work):
        """Start a task that may run until the simulation ends."""
        self._background.append(task := self.task_group.create_task(work))
        return task

    def cancel_background_tasks(self):
        for task in self._background:
            task.cancel()

    def note(self, text):
        self.world.trace.note_readable_event(text)

    def report(self, rule, key, text):
        self.note(f"VIOLATION {rule}: {key}: {text}")
        self.violations.append(Violation(rule=rule, key=str(key), text=text))

    @property
    def loses_data(self):
        return any(part.loses_data for part in self.plan.parts)

    def part(self, name):
        return next(part for part in self.parts if part.name == name)

    @property
    def worlds(self):
        return (self.world, *self.regions)

    @property
    def region_names(self):
        return [world.options.prefix for world in self.worlds]

    def region(self, name):
        return next((world for world in self.regions if world.options.prefix == name), self.world)

    def world_of(self, node):
        return next(world for world in self.clusters if node in world.machines)

    @property
    def skews_s(self):
        return [each.skew_ms / 1000 for world in self.worlds for each in world.machines.values()]

    @property
    def fault_steps(self):
        """The simple faults so far. A series of faults is replaced by its steps."""
        return [step for fault in self.faults for step in fault.steps]

    def faults_between(self, since_s, until_s):
        steps = self.fault_steps
        return [step for step in steps if step.began_s <= until_s and since_s <= step.ended_s]

    @property
    def entry_nodes(self):
        return self.entry_nodes_of(self.world)

    def entry_nodes_of(self, world):
        """The nodes that a load balancer would use. They may be cut off from the other nodes."""
        machines = world.machines
        staying = [name for name in world.names if name not in self.leaving]
        serving = [
            name for name in staying if machines[name].is_serving and not machines[name].is_paused
        ]
        return serving or staying

    def machine_of(self, node):
        return self.world_of(node).machines[node].settings.get("machine", node)

    def nodes_on(self, machine):
        return [node for node in self.world.names if self.machine_of(node) == machine]

    def count_lasting_machines(self, without=None):
        """The machines that hold data now, and are going to keep it."""
        holders = min(
            (
                node.view.placement.replica_nodes
                for node in self.world.running_nodes()
                if node.is_serving
            ),
            key=len,
            default=self.world.names,
        )
        return len(set(map(self.machine_of, set(holders) - self.leaving - {without})))

    def properties_of(self, bucket):
        node = self.world.node(self.entry_nodes[0])
        return node.view.properties.properties_of(bucket)

    async def record_flush(self, bucket, request):
        """Await a request that flushes a bucket, and return its response."""
        flushes = self.flushes.setdefault(bucket, [])
        flushes.append(period := [self.now_s(), math.inf])
        response = await request
        if response.outcome is Outcome.FAILED:
            flushes.remove(period)
        elif response.outcome is Outcome.ACKNOWLEDGED:
            period[1] = self.now_s()
        return response

    def count_flushes(self, bucket, since_s):
        """How many flushes of a bucket may have taken effect from `since_s` on."""
        return sum(ended_s >= since_s for _, ended_s in self.flushes.get(bucket, ()))

    def may_be_flushed(self, bucket, since_s):
        """Whether a flush may have removed what was written to a bucket from `since_s` on."""
        return self.count_flushes(bucket, since_s) > 0

    def add_cluster(self, prefix, nodes=3):
        """Another cluster of stopped nodes on the same network."""
        options = replace(self.world.options, prefix=prefix, nodes=nodes, seeds=nodes)
        types = {
            name: {**properties, "n_val": min(properties.get("n_val", 3), 3)}
            for name, properties in options.cluster.bucket_types.items()
        }
        cluster = replace(options.cluster, name=prefix, bucket_types=types)
        world = JudgedWorld(
            self.world.loop, self.seed, replace(options, cluster=cluster), self.world
        )
        serve_clients(world)
        self.clusters.append(world)
        return world

    async def set_properties(self, bucket, properties, node=None):
        """Change the properties of a bucket, or of a type if the bucket's name is empty."""
        self.n_val_max = max(self.n_val_max, properties.get("n_val", 0))
        path = f"{path_of(bucket)}/props"
        response = await ask_http(
            node or self.entry_nodes[0], "PUT", path, {}, {"props": properties}
        )
        self.note(f"PUT {path} {properties}: {response.failure or response.status}")
        return response

    async def wait_until_settled(self):
        """Wait until all nodes serve and agree, and no partition is moving or being rebuilt."""

        def obstacles():
            found = []
            for world in self.worlds:
                found += world.describe_disagreements()
                for name in world.names:
                    machine = world.machines[name]
                    if not (machine.is_serving and _has_all_it_can_get(machine.node)):
                        found.append(f"{name} is not ready")
            return found

        try:
            await until(lambda: not obstacles(), within_s=RECOVERY_S_MAX, every_s=0.2)
        except TimeoutError as error:
            raise TimeoutError(f"the cluster did not recover: {obstacles()}") from error

    async def wait_until_repaired(self):
        """Wait until every write has reached all its replicas, in every region."""
        await self.wait_until_settled()
        for _ in range(2):  # a write may be in progress until the nodes have reconnected
            await asyncio.sleep(1)
            for world in self.worlds:
                await wait_for_recovery(world)
        if self.globe:
            for one, other in permutations(self.region_names, 2):
                await self.globe.wait(one, other, timeout_s=120)
            await asyncio.sleep(1)


class RoundClock:
    """The timing of one round.

    Attributes:
        faults, operations: those of the round.
        actions, work: the tasks that run the operations, and those that run the workloads.
        onset_s: when the first fault begins.
        has_ended: set when the clients should stop.
        fault_hold: while a workload holds this lock, the faults outlast their planned duration.
    """

    def __init__(self, faults, operations, onset_s):
        self.faults = faults
        self.operations = operations
        self.actions = ()
        self.work = ()
        self.onset_s = onset_s
        self.has_ended = asyncio.Event()
        self.fault_hold = asyncio.Lock()

    def slowdown(self, now_s):
        """The factor for the clients' pauses, which keeps a long round from being expensive."""
        return max(1.0, (now_s - self.onset_s) / 4)


def _has_all_it_can_get(node):
    """A rebuild needs anti-entropy."""
    return node.stores.rebuild.has_all_data or not node.ctx.repairs.anti_entropy


def path_of(bucket: Bucket):
    path = f"/types/{bucket.bucket_type.decode()}"
    return f"{path}/buckets/{bucket.bucket.decode()}" if bucket.bucket else path
