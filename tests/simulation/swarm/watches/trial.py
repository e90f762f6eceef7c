"""Runs a plan, and checks the watches during and after each fault (`../../README.md`)."""

import asyncio
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.api.admin import AdminReports
from dynamo.features.watches.api import watch
from dynamo.features.watches.node import reporter, subscriber
from dynamo.features.watches.rules import pending_changes
from dynamo.settings.schema import ClusterConfig
from tests.simulation.regions.globe import LINK_PORT, Globe
from tests.simulation.support.checks import Violation
from tests.simulation.support.copies import holders
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.healing.faults import HandoffThrottle
from tests.simulation.swarm.watches.clients import WatchClient, draw_bounds
from tests.simulation.swarm.watches.faults import Fault, Operator
from tests.simulation.swarm.watches.hardship import BUCKET_TYPE, HardshipTrial
from tests.simulation.swarm.watches.keys import CHANGING, NAMES, PERMANENT, UNWRITTEN, WatchedBucket
from tests.simulation.swarm.watches.leftovers import leftovers
from tests.simulation.swarm.watches.plans import SHORT_POLL_S, SHORT_SESSION_S

WRITING_S = 2.5

NOTICED_S = 4.0
"""After this long, every node has noticed a fault."""

DELAY_S_MAX = 2.5
"""The longest from a write to its event at the same node, during a fault."""

CONVERGED_S = 5.0
"""The longest from the end of the faults and writes to the last event."""

HEALTHY_S_MAX = 180.0
WATCHES_PER_OPENING = 2

LOGGED_ERRORS = {"evict": "failed to store a write", "wipe": "key listing failed"}
"""What a node may log when its disk is full, or has not been refilled yet."""


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    bucket_types = {kind: plan.combination_of(kind).properties for kind in plan.kinds}
    if plan.hardship:
        bucket_types[BUCKET_TYPE] = {"allow_mult": True}
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        prefix="eu" if plan.has_regions else "n",
        partitions=8,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(bucket_types=bucket_types),
        keep_all=keep_all,
    )
    options = plan.settings.world_options(options)
    if plan.has_regions:
        options = replace(options, settings=replace(options.settings, link_port=LINK_PORT))
    with ExitStack() as patches:
        for change in _patches_of(plan):
            patches.enter_context(change)
        excused = [error for cause, error in LOGGED_ERRORS.items() if cause in plan.causes]
        return in_world(
            seed, options, lambda world: _Trial(world, seed, plan).run(), excused=excused
        )


def _patches_of(plan):
    # The readable name of an actor depends on the other actors of its clock.
    yield patch.object(AdminReports, "named_clock", _clock_by_actor)
    if plan.has_backlog:
        yield HandoffThrottle().installed()
    if plan.reports_overflow:
        yield patch.object(pending_changes, "KEYS_MAX", 2)
    if plan.has_slow_readers:
        yield patch.object(watch, "UNSENT_BYTES_MAX", 1000)
    if plan.has_short_sessions:
        yield patch.multiple(reporter, POLL_S=SHORT_POLL_S, SESSION_S=SHORT_SESSION_S)
        yield patch.object(subscriber, "POLL_S", SHORT_POLL_S)


def _clock_by_actor(_admin, view):
    return {actor.hex(): counter for actor, counter in view.state.version_vector().items()}


class _Trial:
    def __init__(self, world, seed, plan):
        self._world = world
        self._plan = plan
        self._globe = Globe(world, seed) if plan.has_regions else None
        self._rng = world.rng("trial")
        self._bounds_rng = world.rng("bounds")
        self._ports = dict.fromkeys(world.names, HttpPorts(world))
        self._buckets = [WatchedBucket(world, plan, kind, self._ask) for kind in plan.kinds]
        self._operator = Operator(world, self._buckets, self._ask)
        self._clients = {}
        self._violations = []
        self._seen = Counter()

    def _report(self, rule, text, key="*"):
        text = f"at {self._world.loop.time():.3f} s: {text}"
        self._violations.append(Violation(rule=rule, key=key, text=text))

    def _ask(self, node, *request):
        return self._ports.setdefault(node, HttpPorts(self._world)).ask(node, *request)

    async def run(self):
        world = self._world
        world.trace.note_readable_event(str(self._plan))
        await self._start_clusters()
        await self._write_initial_values()
        clocks = await self._clocks_of_permanent_keys()
        with application(world):
            try:
                for planned in self._plan.rounds:
                    await self._run_round(planned)
            finally:
                for task in self._clients.values():
                    task.cancel()
            await self._check_nothing_was_written(clocks)
            if hardship := self._plan.hardship:
                await HardshipTrial(world, hardship, self._ask, self._report, self._seen).run()
            await self._check_leftovers()
        return Result(
            violations=self._violations,
            digest=world.trace.digest(),
            trace=str(world.trace),
            seen=self._seen + world.sum_counters(),
            troubles=len(self._plan.rounds),
            callbacks=world.loop.callbacks_run,
            virtual_s=world.loop.time(),
        )

    async def _start_clusters(self):
        serve_clients(self._world)
        self._plan.settings.configure(self._world)
        if self._plan.has_backlog:
            self._world.switch_repairs({"anti_entropy": False})
        if self._globe is None:
            await self._world.start_all()
            await asyncio.sleep(1)
            return
        await self._globe.link("eu", "us")
        other = self._globe.worlds["us"]
        self._ports |= dict.fromkeys(other.names, HttpPorts(other))
        for kind in self._plan.kinds:
            if kind != "consistent":
                await self._globe.share("eu", "us", bucket_type=kind)

    async def _write_initial_values(self):
        for bucket in self._buckets:
            for name in (*PERMANENT, *CHANGING[::2]):
                query = bucket.lasting_query(is_permanent=name in PERMANENT)
                assert await bucket.write(self._world.names[0], name, query)
        await asyncio.sleep(0.1)
        if any(planned.event == "restore" for planned in self._plan.rounds):
            await self._operator.take_dumps()

    # -- rounds ------------------------------------------------------------------------------------

    async def _run_round(self, planned):
        world = self._world
        self._seen.update(f"watches: {name}" for name in (planned.fault, planned.event) if name)
        fault = Fault(world, self._globe, planned.fault, self._rng)
        self._open_watches("before")
        await asyncio.sleep(0.5)
        self._set_reading(is_reading=False)
        await fault.begin()
        began_s = world.loop.time()
        nodes = [name for name in world.names if name not in fault.stopped]
        async with asyncio.TaskGroup() as tasks:
            self._start_writers(tasks, nodes)
            if planned.event:
                tasks.create_task(self._operator.run(planned.event, nodes))
            await asyncio.sleep(self._rng.uniform(0, WRITING_S))
            self._open_watches("during")
            if planned.is_brief:
                await fault.end()
        if not planned.is_brief:
            await asyncio.sleep(max(began_s + NOTICED_S - world.loop.time(), 0))
            await self._check_during(fault, nodes)
            if planned.outlasts_session:
                await asyncio.sleep(SHORT_POLL_S + SHORT_SESSION_S - NOTICED_S)
                async with asyncio.TaskGroup() as tasks:
                    self._start_writers(tasks, nodes)
            await fault.end()
        self._open_watches("after")
        # An increase of `n_val` waits until the older hints are delivered.
        needs_handoff = planned.event == "n_val" and self._is_handoff_off
        if needs_handoff:
            world.switch_repairs({"hinted_handoff": True})
        await self._wait_until_healthy()
        if needs_handoff:
            world.switch_repairs({"hinted_handoff": False})
        self._set_reading(is_reading=True)
        await asyncio.sleep(CONVERGED_S)
        if self._plan.has_backlog:
            await self._wait_for_listings_after_backlog()
        await self._check_convergence()

    @property
    def _is_handoff_off(self):
        return self._plan.settings.values.get("hinted_handoff") is False

    def _open_watches(self, opening):
        if opening not in self._plan.openings:
            return
        for bucket in self._buckets:
            for node in self._rng.sample(self._world.names, WATCHES_PER_OPENING):
                client = WatchClient(
                    self._world,
                    node,
                    bucket,
                    self._report,
                    self._seen,
                    bounds=draw_bounds(self._bounds_rng) if self._rng.random() < 0.5 else {},
                    is_slow=self._plan.has_slow_readers and self._rng.random() < 0.7,
                )
                self._clients[client] = asyncio.create_task(client.run())

    def _set_reading(self, *, is_reading):
        for client in self._clients:
            client.set_reading(is_reading=is_reading)

    def _start_writers(self, tasks, nodes):
        for bucket in self._buckets:
            is_shared = self._globe and bucket.kind != "consistent"
            entries = nodes + self._globe.worlds["us"].names if is_shared else nodes
            for name in CHANGING:
                tasks.create_task(bucket.keep_changing(name, entries, WRITING_S))

    async def _wait_until_healthy(self):
        world = self._world

        def is_healthy():
            for node in list(world.running_nodes()):
                if node.view.is_removed(node.view.me):
                    world.retire(node.view.me)
            is_serving = all(world.machines[name].is_serving for name in world.names)
            return is_serving and not world.describe_disagreements()

        await until(is_healthy, within_s=HEALTHY_S_MAX, every_s=0.1)
        if self._globe:
            await self._globe.wait("us", "eu")

    async def _wait_for_listings_after_backlog(self):
        """A backlog may have just ended, which a watch learns only from its next listing."""

        def can_be_judged():
            clients = self._clients_at(self._world.names)
            return self._has_hints() or all(client.synced != "partial" for client in clients)

        with suppress(TimeoutError):
            await until(can_be_judged, within_s=CONVERGED_S, every_s=0.1)

    def _has_hints(self):
        return any(node.stores.hints.counts_by_target() for node in self._world.running_nodes())

    def _clients_at(self, nodes):
        return [client for client in self._clients if client.node in nodes]

    # -- checks ------------------------------------------------------------------------------------

    async def _check_during(self, fault, nodes):
        """Each watch names the unreachable nodes, and shows what is written through its node."""
        world = self._world
        clients = [client for client in self._clients_at(nodes) if not client.is_slow]
        probes = {}
        for bucket in self._buckets:
            watching = list(dict.fromkeys(one.node for one in clients if one.bucket is bucket))
            names = self._rng.sample(CHANGING, len(CHANGING))
            probes |= {(bucket, node): name for node, name in zip(watching, names, strict=False)}
        results = await asyncio.gather(*(self._probe(*where, probes[where]) for where in probes))
        for (bucket, node), result in zip(probes, results, strict=True):
            name = probes[bucket, node]
            for client, (state, is_failing) in result[1].items() if result else ():
                self._seen["watches: writes judged during a fault"] += not client.is_slow
                if not client.is_slow and (is_failing or not state.agrees_with(result[0])):
                    client.report("late", f"{state} instead of {result[0]}", name)
        for client in clients:
            if not world.machines[client.node].is_serving:
                continue
            hidden = fault.hidden_from(client.node) & world.node(client.node).view.peers()
            if not hidden.issubset(client.unreachable):
                client.report("silent partition", f"{client.unreachable} instead of {hidden}")

    async def _probe(self, bucket, node, name):
        """Write a key. Returns a later read, and what the node's watches had shown before it."""
        is_written = await bucket.write(node, name, bucket.lasting_query())
        await asyncio.sleep(DELAY_S_MAX)
        shown = {
            client: (client.state_of(name), name in client.failing)
            for client in self._clients_at([node])
            if client.bucket is bucket and name in client.names
        }
        read = await bucket.read(node, name)
        return (read, shown) if is_written and read else None

    async def _check_convergence(self):
        world = self._world
        clients = self._clients_at(world.names)
        # The reads below can repair replicas, and their reports would then correct a watch.
        shown = {one: {name: one.state_of(name) for name in one.names} for one in clients}
        unrepaired = {
            (bucket, name): bucket.unrepaired_clocks(name)
            for bucket in self._buckets
            for name in NAMES
        }
        self._seen["watches: keys judged against one replica"] += sum(
            map(bool, unrepaired.values())
        )
        # Pending hints may hide keys from a listing, and the watch must then say so.
        has_backlog = (self._plan.has_backlog or self._is_handoff_off) and self._has_hints()
        for client in clients:
            client.check_heartbeat()
            if client.synced != "complete" and not (client.synced and has_backlog):
                client.report("not synced", f"its state is {client.synced}")
            if client.unreachable:
                client.report("false partition", str(client.unreachable))
            for name in sorted(client.from_stand_ins - client.failing):
                client.report("unconfirmed", "the last event is from stand-ins only", name)
            for name in sorted(client.failing):
                # Without `notfound_ok`, a read fails for as long as too few replicas have the key.
                needs_copies = client.bucket.properties.get("notfound_ok") is False
                if needs_copies and {} in unrepaired[client.bucket, name]:
                    del shown[client][name]
                else:
                    client.report("no recovery", "the last event is an error", name)
        if any(node.stores.hints.hint_count for node in world.running_nodes()):
            self._seen["watches: convergence judged while hints were pending"] += 1
        for bucket in self._buckets:
            for name in NAMES:
                read = await self._read_all_replicas(bucket, name)
                for client in clients:
                    state = shown[client].get(name)
                    if client.bucket is not bucket or state is None or state.agrees_with(read):
                        continue
                    if not any(map(state.may_come_from, unrepaired[bucket, name])):
                        client.report("diverged", f"{state} instead of {read}", name)

    async def _read_all_replicas(self, bucket, name):
        query = "" if bucket.kind == "consistent" else "?r=all&notfound_ok=true"
        for _ in range(10):
            if read := await bucket.read(self._rng.choice(self._world.names), name, query):
                return read
            await asyncio.sleep(1)
        raise AssertionError(f"{name} of {bucket.kind} cannot be read")

    async def _clocks_of_permanent_keys(self):
        return {
            (bucket, name): (await self._read_all_replicas(bucket, name)).clock
            for bucket in self._buckets
            for name in PERMANENT
            if bucket.keeps_permanent_keys and bucket.kind != "consistent"
        }

    async def _check_nothing_was_written(self, clocks):
        for (bucket, name), clock in (await self._clocks_of_permanent_keys()).items():
            if clock != clocks[bucket, name]:
                self._report("stored", f"the clock in {bucket.kind} has become {clock}", name)
        for bucket in self._buckets:
            if bucket.kind != "consistent" and holders(self._world, bucket.key(UNWRITTEN)):
                self._report("stored", f"{bucket.kind} has a copy", UNWRITTEN)

    async def _check_leftovers(self):
        within_s = reporter.POLL_S + reporter.SESSION_S + CONVERGED_S
        with suppress(TimeoutError):
            await until(lambda: not leftovers(self._world), within_s=within_s, every_s=0.5)
        for leftover in leftovers(self._world):
            self._report("leftovers", leftover)
