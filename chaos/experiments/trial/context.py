"""The interface for an experiment's script: load, faults, waits and progress messages.

    async with stage.run_load(*traffics):
        await stage.run_for(3, "all is well")
        async with stage.inject(Fault.parse("split n1,n2")):
            await stage.wait_until_noticed()
            await stage.run_for(8, "the two halves do not hear each other")
        await stage.run_for(3, "healed")

Fault injection and membership changes are in `nemesis.py`.
"""

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import product
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import UNTYPED, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import (
    LATE,
    KeyHolders,
    KeyPlacement,
    Operation,
    ReplicaState,
    StoreKind,
)
from chaos.clusters.local.retries import retry_on_error
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.observer import ObjectKey
from chaos.errors import ClusterError
from chaos.experiments.trial.deployments.deployment import Deployment
from chaos.experiments.trial.load import LoadGenerator, RequestStream
from chaos.experiments.trial.nemesis import Nemesis
from chaos.experiments.trial.plan import TrialPlan
from chaos.experiments.trial.sampling import WATCHED_KEYS_LIGHT, WATCHED_MAX, Sampler
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.workload import Workload
from dynamo.client.buckets import BucketClient
from dynamo.errors import DynamoError

NOTICED_S_MAX: Final = 15.0
"""How long to wait for all nodes to learn of a change. It typically takes two seconds."""

_ACT_S: Final = 0.5
"""Time from noticing a fault until all requests are routed around it."""

Say = Callable[[str], None]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ClientTraffic:
    """A workload, with its request rate and the clients that run it.

    Attributes:
        rate_hz: workload steps started per second, by all its clients together.
        clients: the clients' names; by default all clients of the trial.
        at_random: steps start as a Poisson process, instead of evenly spaced.
        seed: traffic with the same seed makes the same random choices; see `LoadSpec`.
    """

    workload: Workload
    rate_hz: float
    clients: tuple[str, ...] = ()
    at_random: bool = False
    seed: str = ""


class TrialContext(Nemesis):
    """A running trial, as an experiment's script controls it: load, faults and waits.

    Attributes:
        plan: its nodes, clients, load and faults.
        clients: the lab's clients, by name.
        rng: the trial's random generator, seeded from the run's seed.
        placements: the primaries and stand-ins of each object.
        copies: what `record_key_holders` found.
    """

    def __init__(
        self,
        plan: TrialPlan,
        deployment: Deployment,
        *,
        sampler: Sampler,
        history: TrialRequests,
        clients: Mapping[str, LabClient],
        rng: Random,
        clock_s: Callable[[], float],
        say: Say,
    ) -> None:
        super().__init__(deployment, sampler, clock_s, history)
        self.plan = plan
        self.clients = clients
        self.rng = rng
        self.placements: dict[ObjectKey, KeyPlacement] = {}
        self.copies: list[KeyHolders] = []
        self._modes: dict[ObjectKey, ConsistencyMode] = {}
        self.say = say
        if plan.samples_replicas and deployment.nodes:
            self.recovery.modes = self._modes
            self.recovery.placements = self.placements

    async def run_for(self, seconds: float, saying: str) -> None:
        """Show a progress message, and wait."""
        self.say(saying)
        await asyncio.sleep(seconds)

    # ---- load

    async def prepare(self, *workloads: Workload) -> None:
        """Look up the primaries of the workloads' objects, and write their initial data."""
        self.say("preparing")
        for workload in workloads:
            if properties := workload.mode.database_properties:
                await self.set_database_properties(workload.bucket, properties)
            if workload.mode.untyped and workload.mode.n != self.plan.untyped_n:
                await self._set_replica_count(workload)
        candidates = [place for workload in workloads for place in workload.object_keys()]
        await self._locate(candidates)
        placements = {
            (placement.bucket, placement.key): placement for placement in self.placements.values()
        }
        for workload in workloads:
            workload.set_placements(placements)
        modes = {place: workload.mode for workload in workloads for place in workload.object_keys()}
        self._modes |= modes
        for unused in set(candidates) - self._modes.keys():
            del self.placements[unused]
        for workload in workloads:
            await workload.prepare(self.clients)
        known = list(self.placements)
        watched = WATCHED_KEYS_LIGHT if self.plan.light_sampling else WATCHED_MAX
        if self.plan.samples_replicas:
            self._watch(self.rng.sample(known, min(watched, len(known))))

    async def _set_replica_count(self, workload: Workload) -> None:
        """Give a bucket without a type its own N, and wait until its placement has followed."""
        n = workload.mode.n
        await self._set_properties(UNTYPED, workload.bucket, {"n_val": n})

        async def is_placed() -> bool:
            for node, place in product(self.members, workload.object_keys()):
                [placement] = await self.observer.locate_objects([place], node)
                if len(placement.primaries) != n:
                    return False
            return True

        if not await wait_until(is_placed, within_s=self.plan.convergence_s_max):
            raise ClusterError(f"bucket {workload.bucket} did not get {n} replicas in time")

    async def set_database_properties(
        self, database: str, properties: Mapping[str, str | int]
    ) -> None:
        """Give a Redis database these properties, and wait until every member knows them.

        Raises:
            ClusterError: the properties were rejected, or did not reach every member.
        """
        await self._set_properties(Conflicts.REDIS.value, database, properties)

    async def _set_properties(
        self, bucket_type: str, name: str, properties: Mapping[str, str | int]
    ) -> None:
        async def are_known(bucket: BucketClient) -> bool:
            return (await retry_on_error(bucket.properties)).items() >= properties.items()

        # Each region has properties of its own.
        clusters = self.plan.sides.values() if self.plan.store is StoreKind.REGIONS else ()
        setters = {nodes[0] for nodes in clusters or [self.plan.nodes]}
        for node in self.plan.nodes[: len(self.plan.nodes) - self.plan.joining_node_count]:
            try:
                async with self.operator_client(node) as client:
                    bucket = client.bucket(name, bucket_type=bucket_type)
                    if node in setters:
                        await retry_on_error(partial(bucket.set_properties, dict(properties)))
                    if not await wait_until(partial(are_known, bucket), within_s=NOTICED_S_MAX):
                        raise ClusterError(
                            f"{node} did not receive the properties of bucket {name} in time"
                        )
            except DynamoError as error:
                raise ClusterError(f"cannot set {properties} on bucket {name}: {error}") from error

    async def wait_until_moved(self) -> None:
        """Wait until rebalancing has ended, and then look up the primaries of all objects again."""
        self.say("waiting for rebalancing to complete")
        if await self.deployment.wait_for_moves(self.plan.convergence_s_max):
            self.record_event("moved")
            if self.plan.change:
                for node in self.plan.change.leave:
                    self.members = tuple(member for member in self.members if member != node)
                    self._sampler.drop_hint_counters_of(node)
        await self._locate(list(self.placements))
        self._watch(self._sampler.watched)

    def _watch(self, places: Iterable[ObjectKey]) -> None:
        self._sampler.watched = {place: self.placements[place].primaries for place in places}

    async def _locate(self, places: Sequence[ObjectKey]) -> None:
        placements = await self.observer.locate_objects(places, *self.serving_nodes)
        self.placements.update(zip(places, placements, strict=True))

    @asynccontextmanager
    async def run_load(self, *traffics: ClientTraffic) -> AsyncIterator[LoadGenerator]:
        """Run a load during the block. New workloads are prepared first."""
        unknown = [t.workload for t in traffics if not self.placements.keys() >= _places(t)]
        if unknown:
            await self.prepare(*unknown)
        streams = [
            RequestStream(
                workload=traffic.workload,
                client=self.clients[name],
                rate_hz=traffic.rate_hz / len(names),
                sequential=traffic.workload.is_sequential,
                at_random=traffic.at_random,
                seed=traffic.seed and f"{traffic.seed} {name}",
            )
            for traffic in traffics
            if (names := traffic.clients or tuple(self.clients))
            for name in names
        ]
        self.record_event("warm")
        load = LoadGenerator(streams, self.history, self.rng, is_paused=lambda: self.pauses > 0)
        try:
            async with load.run_in_background():
                yield load
        finally:  # a trial that is cut short must still show whether the machine was too busy
            self.add_to_measurement("arrivals", load.sent)
            self.add_to_measurement("arrivals never sent", load.never_sent)
            skipped = load.overdue + self.history.skipped_steps
            self.history.skipped_steps = 0
            self.add_to_measurement("arrivals whose turn never came", skipped)
            self.figures[LATE] = max(self.figures.get(LATE, 0.0), load.late_s_max)

    async def count_divergent_keys(self) -> int:
        """How many objects differ between their primaries.

        Raises:
            ClusterError: a node's state could not be read.
        """
        digests: dict[tuple[str, str], set[str | None]] = {}
        for state in await self.dump_replicas():
            if state.primary:
                digests.setdefault((state.bucket, state.key), set()).add(state.digest)
        return sum(len(found) > 1 for found in digests.values())

    async def record_key_holders(self, mode: ConsistencyMode, bucket: str, key: str) -> None:
        """Record which nodes have an object now.

        Nodes without it are asked again, because a hint or copy that moves between two nodes during
        the first round of requests could be missed on both.
        """
        from_s = self.clock_s()
        observer = self.observer
        place = (mode.bucket_type, bucket, key)
        found = await observer.find_key_holders(place, self.serving_nodes)
        lacking = [node for node, has in found.items() if not any(has)]
        if len(found) - len(lacking) < mode.n:
            found = {node: has for node, has in found.items() if any(has)}
            found |= await observer.find_key_holders(place, lacking)
        copies = KeyHolders(
            bucket=bucket,
            key=key,
            from_s=from_s,
            until_s=self.clock_s(),
            holders=tuple(node for node, (has_copy, _) in found.items() if has_copy),
            hinted=tuple(node for node, (_, has_hint) in found.items() if has_hint),
            silent=tuple(node for node in self.members if node not in found),
        )
        self.copies.append(copies)

    async def dump_replicas(self) -> tuple[ReplicaState, ...]:
        """Read every serving node's current state of every object."""
        primaries = {place: where.primaries for place, where in self.placements.items()}
        return await self.observer.dump_replicas(self.serving_nodes, list(primaries), primaries)

    async def read_all_objects(self, timeout_s: float) -> tuple[Operation, ...]:
        """Read every object through every serving node, as a client would."""
        return await self.deployment.read_every_key(
            self._modes, self.serving_nodes, TrialRequests(self.clock_s), timeout_s
        )

    def converged_after_s(self) -> float | None:
        """Seconds from the end of the load and of all faults until the replicas were equal."""
        at_s = {mark.name: mark.at_s for mark in self.events}
        if "converged" not in at_s:
            return None
        return at_s["converged"] - max(at_s["quiet"], at_s.get("healed", 0.0))

    # ---- waits

    async def wait_until_noticed(self) -> None:
        """Wait until all failure detectors match the faults, and requests are routed accordingly.

        Raises:
            ClusterError: the nodes did not notice the faults in time.
        """
        self.say("waiting for failure detection")
        await self.cluster.wait_until_faults_noticed()
        self.record_event("detected")
        await asyncio.sleep(_ACT_S)
        self.record_event("settled")

    async def wait_until_recovered(self) -> None:
        """Wait until the replicas have caught up with the writes made before the faults ended."""
        await self.recovery.wait(self.plan.convergence_s_max)

    async def wait_until_converged(self) -> None:
        """Wait, without load, until all replicas are equal and no hint or orphan is left."""
        self.record_event("quiet")
        self.say("waiting for replicas to converge")

        async def equal() -> bool:
            return await self.deployment.has_converged(self.members)

        if await wait_until(equal, within_s=self.plan.convergence_s_max):
            self.record_event("converged")


def _places(traffic: ClientTraffic) -> set[ObjectKey]:
    return set(traffic.workload.object_keys())
