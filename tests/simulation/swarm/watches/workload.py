"""Writes and watches keys, and checks the watches during and after each fault.

The simulation guide lists the rules.
"""

import asyncio
import math
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.world import until
from dynamo.api.admin import AdminReports
from dynamo.core.ids import Bucket
from dynamo.features.watches.api import watch
from dynamo.features.watches.node import reporter, subscriber
from dynamo.features.watches.rules import pending_changes
from tests.simulation.support.copies import holders
from tests.simulation.support.crossing import ENTRIES, PROPERTIES, Combination, Feature
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.healing.faults import HandoffThrottle
from tests.simulation.swarm.watches.clients import WatchClient, draw_bounds
from tests.simulation.swarm.watches.hardship import BUCKET_TYPE, Hardship
from tests.simulation.swarm.watches.keys import (
    CHANGING,
    KINDS,
    LONG_TTLS_S,
    NAMES,
    PERMANENT,
    SHORT_TTL_S,
    UNWRITTEN,
    WatchedBucket,
)
from tests.simulation.swarm.watches.leftovers import leftovers

FEATURE = Feature(values={"ttl_s": (SHORT_TTL_S, LONG_TTLS_S[0])})

SHORT_POLL_S = 3.0
SHORT_SESSION_S = 9.0
WRITING_S = 2.5

NOTICED_S = 4.0
"""After this long, every node has noticed a fault."""

DELAY_S_MAX = 2.5
"""The longest from a write to its event at the same node, during a fault."""

CONVERGED_S = 5.0
"""The longest from the end of the faults and writes to the last event."""

WATCHES_PER_OPENING = 2


def _clock_by_actor(_admin, view):
    return {actor.hex(): counter for actor, counter in view.state.version_vector().items()}


class WatchedKeys(Workload):
    """The seed draws each attribute that is None.

    Attributes:
        kinds: the watched bucket types, out of `KINDS`.
        openings: when watches open, relative to each fault. Those that open after it do so at once.
        lengths: a `brief` fault may end before all nodes have noticed it. A `long` one lasts until
            they have forgotten each other's interests.
        has_backlog: hints are delivered slowly, and anti-entropy is disabled.
        has_expiry: some writes have a TTL, and clients touch keys.
        has_slow_readers: some clients stop reading during each round, and values are large.
        reports_overflow: a node keeps only two changed keys for each watching node.
        has_short_sessions: polls and sessions last seconds instead of minutes.
        hardship: a lasting condition after the rounds, or False.
        settings: the `Combination` of node and cluster settings.
        kind_properties: further properties, by kind.
    """

    name = "watched-keys"
    lead_s = 0.01
    aftermath_s = 0.01
    kinds = openings = settings = kind_properties = None
    lengths = ("brief", "usual", "usual", "long")
    has_backlog = OneOf(False, True)
    has_expiry = OneOf(False, False, False, True, True)
    has_slow_readers = OneOf(*[False] * 6, True)
    reports_overflow = OneOf(False, False, False, True)
    has_short_sessions = OneOf(False, *[True] * 9)
    hardship = OneOf(False, Hardship)

    def __init__(self, site):
        super().__init__(site)
        rng = self.rng
        names = site.plan.names
        if "regions" in names:
            self.has_short_sessions = True
            self.hardship = False
        self.has_backlog &= names.isdisjoint({"regions", "join", "leave", "change-n_val"})
        self.kinds = self.kinds or self._draw_kinds(names)
        self.openings = self.openings or rng.sample(
            ("before", "during", "after"), rng.choice((1, 2, 2, 3))
        )
        self.settings = self.settings or FEATURE.draw(
            rng, among=ENTRIES - PROPERTIES, accepts=self._has_room
        )
        if self.kind_properties is None:
            further = PROPERTIES - {"consistent", "datatype"}
            self.kind_properties = {
                kind: FEATURE.draw(rng, KINDS[kind], among=further).values for kind in self.kinds
            }
        self.shares = {
            Bucket(kind.encode(), b""): {} for kind in self.kinds if kind != "consistent"
        }
        repairs = (self.settings.values.get(name) for name in ("anti_entropy", "hinted_handoff"))
        self.disables_repair = self.has_backlog or False in repairs
        self._clients = {}

    def _draw_kinds(self, names):
        first, second = self.rng.sample(list(KINDS), 2)
        if "evict" in names:
            first = "cache"
        if "change-policy" in names:
            second = self.rng.choice(("plain", "siblings"))
        return tuple(dict.fromkeys((first, second)))

    def _has_room(self, settings):
        """Whether every replica can always have a node, and a machine, of its own."""
        plan = self.site.plan
        if settings.values.get("weight") == 0 or "machine" in settings.values:
            return plan.nodes == 5 and not {"leave", "change-n_val"} <= plan.names
        return True

    def combination_of(self, kind):
        """All properties that are set for a kind of bucket."""
        return Combination(KINDS[kind] | self.kind_properties.get(kind, {}))

    def configure(self, options):
        types = {kind: self.combination_of(kind).properties for kind in self.kinds}
        types[BUCKET_TYPE] = {"allow_mult": True}
        cluster = replace(options.cluster, bucket_types=types)
        return self.settings.world_options(replace(options, cluster=cluster))

    @contextmanager
    def installed(self):
        with ExitStack() as stack:
            for change in self._patches():
                stack.enter_context(change)
            yield

    def _patches(self):
        # The readable name of an actor depends on the other actors of its clock.
        yield patch.object(AdminReports, "named_clock", _clock_by_actor)
        if self.has_backlog:
            yield HandoffThrottle().installed()
        if self.reports_overflow:
            yield patch.object(pending_changes, "KEYS_MAX", 2)
        if self.has_slow_readers:
            yield patch.object(watch, "UNSENT_BYTES_MAX", 1000)
        if self.has_short_sessions:
            yield patch.multiple(reporter, POLL_S=SHORT_POLL_S, SESSION_S=SHORT_SESSION_S)
            yield patch.object(subscriber, "POLL_S", SHORT_POLL_S)

    def prepare_machines(self, world):
        self.settings.configure(world)
        if self.has_backlog:
            world.switch_repairs({"anti_entropy": False})

    async def set_up(self):
        await asyncio.sleep(1)
        self.buckets = [WatchedBucket(self, kind) for kind in self.kinds]
        for bucket in self.buckets:
            for name in (*PERMANENT, *CHANGING[::2]):
                query = bucket.lasting_query(is_permanent=name in PERMANENT)
                assert await bucket.write(self.world.names[0], name, query)
        await asyncio.sleep(0.1)
        for part in self.site.parts:
            if part.name == "restore":
                await part.take_dumps()
        self._initial_clocks = await self._clocks_of_permanent_keys()

    # -- rounds ------------------------------------------------------------------------------------

    async def prepare_round(self):
        self._open_watches("before")
        await asyncio.sleep(0.5)
        self._set_reading(is_reading=False)

    async def run(self):
        timing = self.site.round
        length = self.rng.choice(self.lengths)
        stopped = {node for fault in timing.faults for node in fault.unhealthy}
        nodes = [node for node in self.site.entry_nodes if node not in stopped]
        opening = self.site.in_background(self._open_after_faults())
        async with nullcontext() if length == "brief" else timing.fault_hold:
            await asyncio.sleep(2 * self.lead_s)
            async with asyncio.TaskGroup() as tasks:
                self._start_writers(tasks, nodes)
                await asyncio.sleep(self.rng.uniform(0, WRITING_S))
                self._open_watches("during")
            if length != "brief":
                await asyncio.gather(
                    *timing.actions, asyncio.sleep(timing.onset_s + NOTICED_S - self.site.now_s())
                )
                await self._check_during(stopped, nodes)
            if length == "long" and self.has_short_sessions:
                await asyncio.sleep(SHORT_POLL_S + SHORT_SESSION_S - NOTICED_S)
                async with asyncio.TaskGroup() as tasks:
                    self._start_writers(tasks, nodes)
        await opening
        # An increase of `n_val` waits until the older hints are delivered.
        if any(part.name == "change-n_val" for part in timing.operations):
            self.world.switch_repairs({"hinted_handoff": True})

    async def _open_after_faults(self):
        faults = self.site.round.faults
        await until(lambda: all(fault.ended_s < math.inf for fault in faults), within_s=600)
        self._open_watches("after")

    async def finish_round(self):
        if self._is_handoff_off:
            self.world.switch_repairs({"hinted_handoff": False})
        if self.site.regions:
            await self.site.globe.wait("us", "eu")
        self._set_reading(is_reading=True)
        await asyncio.sleep(CONVERGED_S)
        if self.has_backlog:
            await self._wait_for_listings_after_backlog()
        await self._check_convergence()

    async def check(self):
        for task in self._clients.values():
            task.cancel()
        await self._check_nothing_was_written()
        if self.hardship:
            await self.hardship(self.site).run()
        await self._check_leftovers()

    @property
    def _is_handoff_off(self):
        return self.settings.values.get("hinted_handoff") is False

    def _open_watches(self, opening):
        if opening not in self.openings:
            return
        for bucket in self.buckets:
            for node in self.rng.sample(self.world.names, WATCHES_PER_OPENING):
                client = WatchClient(
                    self,
                    node,
                    bucket,
                    bounds=draw_bounds(self.rng) if self.rng.random() < 0.5 else {},
                    is_slow=self.has_slow_readers and self.rng.random() < 0.7,
                )
                self._clients[client] = self.site.in_background(client.run())

    def _set_reading(self, *, is_reading):
        for client in self._clients:
            client.set_reading(is_reading=is_reading)

    def _start_writers(self, tasks, nodes):
        for bucket in self.buckets:
            distant = [node for region in self.site.regions for node in region.names]
            entries = nodes if bucket.kind == "consistent" else nodes + distant
            for name in CHANGING:
                tasks.create_task(bucket.keep_changing(name, entries, WRITING_S))

    async def _wait_for_listings_after_backlog(self):
        """A backlog may have just ended, which a watch learns only from its next listing."""

        def can_be_judged():
            clients = self._clients_at(self.world.names)
            return self._has_hints() or all(client.synced != "partial" for client in clients)

        with suppress(TimeoutError):
            await until(can_be_judged, within_s=CONVERGED_S, every_s=0.1)

    def _has_hints(self):
        return any(node.stores.hints.counts_by_target() for node in self.world.running_nodes())

    def _clients_at(self, nodes):
        return [client for client in self._clients if client.node in nodes]

    # -- checks ------------------------------------------------------------------------------------

    async def _check_during(self, stopped, nodes):
        """Each watch names the unreachable nodes, and shows what is written through its node."""
        world = self.world
        clients = [client for client in self._clients_at(nodes) if not client.is_slow]
        probes = {}
        for bucket in self.buckets:
            watching = list(dict.fromkeys(one.node for one in clients if one.bucket is bucket))
            names = self.rng.sample(CHANGING, len(CHANGING))
            probes |= {(bucket, node): name for node, name in zip(watching, names, strict=False)}
        results = await asyncio.gather(*(self._probe(*where, probes[where]) for where in probes))
        for (bucket, node), result in zip(probes, results, strict=True):
            name = probes[bucket, node]
            for client, (state, is_failing) in result[1].items() if result else ():
                self.count("writes judged during a fault", int(not client.is_slow))
                if not client.is_slow and (is_failing or not state.agrees_with(result[0])):
                    client.report("late", f"{state} instead of {result[0]}", name)
        for client in clients:
            if not world.machines[client.node].is_serving:
                continue
            links = [link for fault in self.site.round.faults for link in fault.links]
            hidden = stopped | {target for source, target in links if source == client.node}
            hidden &= world.node(client.node).view.peers()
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
        world = self.world
        clients = self._clients_at(world.names)
        # The reads below can repair replicas, and their reports would then correct a watch.
        shown = {one: {name: one.state_of(name) for name in one.names} for one in clients}
        unrepaired = {
            (bucket, name): bucket.unrepaired_clocks(name)
            for bucket in self.buckets
            for name in NAMES
        }
        self.count("keys judged against one replica", sum(map(bool, unrepaired.values())))
        # Pending hints may hide keys from a listing, and the watch must then say so.
        has_backlog = (self.has_backlog or self._is_handoff_off) and self._has_hints()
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
            self.count("convergence judged while hints were pending")
        for bucket in self.buckets:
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
            if read := await bucket.read(self.rng.choice(self.world.names), name, query):
                return read
            await asyncio.sleep(1)
        raise AssertionError(f"{name} of {bucket.kind} cannot be read")

    async def _clocks_of_permanent_keys(self):
        return {
            (bucket, name): (await self._read_all_replicas(bucket, name)).clock
            for bucket in self.buckets
            for name in PERMANENT
            if bucket.keeps_permanent_keys and bucket.kind != "consistent"
        }

    async def _check_nothing_was_written(self):
        for (bucket, name), clock in (await self._clocks_of_permanent_keys()).items():
            if clock != self._initial_clocks[bucket, name]:
                self.report("stored", name, f"the clock in {bucket.kind} has become {clock}")
        for bucket in self.buckets:
            if bucket.kind != "consistent" and holders(self.world, bucket.key(UNWRITTEN)):
                self.report("stored", UNWRITTEN, f"{bucket.kind} has a copy")

    async def _check_leftovers(self):
        within_s = reporter.POLL_S + reporter.SESSION_S + CONVERGED_S
        with suppress(TimeoutError):
            await until(lambda: not leftovers(self.world), within_s=within_s, every_s=0.5)
        for leftover in leftovers(self.world):
            self.report("leftovers", "*", leftover)
