"""Checks that repair finishes behind a lasting bottleneck, and that it resurrects nothing.

This is not a profile of the runner, which checks the state after all faults have ended. Here the
link stays slow to the end, and the deadlines follow from its speed.
"""

import asyncio
from collections import Counter
from contextlib import ExitStack, suppress
from itertools import islice

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.rpc.caller import OutgoingConnection
from dynamo.rpc.lanes import Lane
from dynamo.settings.schema import ClusterConfig
from tests.planted.replacing import replaced
from tests.simulation.support.asking import key_of
from tests.simulation.support.bottleneck import SLACK, SLACK_S, Bottleneck, delay_links
from tests.simulation.support.checks import Violation
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.bottlenecks.events import FAST_BYTES_PER_S, Events
from tests.simulation.swarm.bottlenecks.keys import TransferredKey
from tests.simulation.swarm.bottlenecks.plans import (
    DISK_EVENTS,
    HINTLESS_MECHANISMS,
    MOVES,
    READ_KEYS,
    TTL_S,
    collection_s,
)
from tests.simulation.swarm.bottlenecks.readers import Readers
from tests.simulation.swarm.bottlenecks.small_writes import SmallWrites
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.result import Result
from tests.support.http_client import PLAIN

SLOW_NODE = "n3"
LEAVING_NODES = {"peer_leaves": "n4", "slow_node_leaves": SLOW_NODE}
DOWN_NODE = "n4"
REREAD_PAUSE_S = 0.2
BUCKET_TYPE = "crossed"
PARTITIONS = 8
KEYS_TRIED_MAX = 10_000
ENTRY_NODES = ("n1", "n2")
POLL_S = 0.5
STARTED_S = 3.0
READS_AT_ONCE = 16
IDLE_AFTER_S = 1.5
IDLE_BYTES_MAX = 12_000

WAVES_S = 30.0
"""The pauses between the waves of a move, which it also takes on a fast link."""

SOURCES = 3
"""A move compares a partition with each replica, and fetches a key that has changed from each."""

STAGED_COPIES_MAX = 8
"""A node may stage each value this often at once: for several peers, senders and versions."""

WAITING_COPIES_MAX = 4
"""A value may wait for one link this often: as a hint, a read repair, and in two exchanges."""

BEGUN_S_MAX = 20.0
"""The longest that clients and events wait for the transfers to begin."""


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    properties = plan.combination.properties
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=PARTITIONS,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(
            stragglers_s_max=plan.stragglers_s_max,
            bucket_types={BUCKET_TYPE: properties} if properties else {},
        ),
        keep_all=keep_all,
    )
    options = plan.combination.world_options(options)
    excused = BAD_DISK_ERRORS if {*plan.events} & {*DISK_EVENTS} else ()
    with ExitStack() as patches:
        return in_world(
            seed, options, lambda world: _Trial(world, plan, patches).run(), excused=excused
        )


async def _meet_fate(key, begun, is_done):
    await begun
    await key.meet_fate(is_done)


class _Trial:
    def __init__(self, world, plan, patches):
        self._world = world
        self._plan = plan
        self._values = plan.combination.values
        self._ports = HttpPorts(world)
        self._keys = []
        self._created_s = 0.0
        self._violations = []
        self._peak_staged_bytes = 0
        self._peak_waiting_bytes = 0
        self._seen = Counter(f"bottlenecks: {name}" for name in (plan.mechanism, *plan.events))
        if plan.releases != "current":
            patches.enter_context(replaced(OutgoingConnection, "send", self._checking_levels))

    def _checking_levels(self, send):
        def checked_send(connection, request, *arguments):
            if request.level > LEVEL_MIN:
                self._report("message above the feature level", type(request).__name__)
            return send(connection, request, *arguments)

        return checked_send

    def _report(self, rule, text, key="*"):
        text = f"at {self._world.loop.time():.3f} s: {text}"
        self._violations.append(Violation(rule=rule, key=key, text=text))

    def _ask(self, method, path, body, headers=PLAIN):
        serving = (name for name in ENTRY_NODES if self._world.machines[name].is_serving)
        return self._ports.ask(next(serving, ENTRY_NODES[0]), method, path, headers, body)

    async def run(self):
        world = self._world
        plan = self._plan
        world.trace.note_readable_event(str(plan))
        await self._start_cluster()
        self._keys = [*self._choose_keys()]
        small_key = next(self._find_keys("small", 3, is_on_slow_node=True))
        self._small_writes = SmallWrites(world, self._ask, small_key, plan)
        await self._prepare_readers()
        if plan.has_down_node:
            await world.stop(DOWN_NODE)
            await asyncio.sleep(2)
        await self._prepare_backlog()
        self._bottleneck = Bottleneck(world, SLOW_NODE, plan.bytes_per_s)
        self._events = Events(
            world,
            self._bottleneck,
            self._small_writes,
            survives_power_cuts="durability" not in self._values and self._values.get("dw") != 0,
        )
        if plan.delay_s:
            delay_links(world, SLOW_NODE, plan.delay_s)
        world.machines[SLOW_NODE].stall_s = lambda: plan.commit_s
        if await self._repair() and await self._settle():
            await self._check_values()
        return Result.of(
            world,
            violations=self._violations + world.stalls.broken_rules(),
            seen=self._seen + world.sum_counters(),
            troubles=1 + len(plan.events),
        )

    # -- before the bottleneck ---------------------------------------------------------------------

    async def _start_cluster(self):
        world = self._world
        plan = self._plan
        plan.combination.configure(world)
        if plan.releases != "current":
            for machine in world.machines.values():
                machine.level_max = LEVEL_MIN
            await world.start_all()
            old_node = world.rng("releases").choice(world.names)
            for name in world.names:
                if name != old_node or plan.releases == "not_upgraded":
                    await world.stop(name)
                    world.machines[name].level_max = LEVEL_MAX
        await world.start_all()
        await asyncio.sleep(1)
        may_drop_hints = bool({"hints_bytes_max", "hint_age_s_max"} & self._values.keys())
        may_drop_hints |= "all_disks_fill" in plan.events  # hints are the first space to be freed
        has_hints = plan.mechanism not in HINTLESS_MECHANISMS
        world.switch_repairs(
            {
                "anti_entropy": may_drop_hints or plan.mechanism not in ("handoff", "read_repair"),
                "hinted_handoff": has_hints and self._values.get("hinted_handoff", True),
            }
        )

    def _find_keys(self, prefix, n_val, *, is_on_slow_node):
        node = self._world.node(ENTRY_NODES[0])
        for number in range(KEYS_TRIED_MAX):
            key = key_of(f"{prefix}{number}")
            nodes = primaries(node, key, n_val)
            if is_on_slow_node and self._plan.has_down_node and DOWN_NODE in nodes:
                continue
            if (SLOW_NODE in nodes) == is_on_slow_node:
                yield key
        raise AssertionError(f"too few keys have {is_on_slow_node=}")

    def _choose_keys(self):
        plan = self._plan
        moves_to_slow_node = plan.mechanism in ("rebalance", "peer_leaves")
        prefix = f"{BUCKET_TYPE}/k" if plan.combination.properties else "k"
        keys = self._find_keys(prefix, plan.n_val, is_on_slow_node=not moves_to_slow_node)
        for fate, key in zip(plan.fates, keys, strict=False):
            yield TransferredKey(self._world, self._ask, key, fate, plan)

    async def _create_keys(self):
        for key in self._keys:
            await key.create()
        self._created_s = self._world.loop.time()

    async def _prepare_readers(self):
        plan = self._plan
        key_count = READ_KEYS if plan.requested_bytes else 0
        keys = [*islice(self._find_keys("read", 3, is_on_slow_node=False), key_count)]
        self._readers = Readers(self._world, self._ports, SLOW_NODE, keys, plan)
        await self._readers.create_keys(ENTRY_NODES[0])

    async def _prepare_backlog(self):
        world = self._world
        mechanism = self._plan.mechanism
        if mechanism in ("handoff", *HINTLESS_MECHANISMS):
            await world.stop(SLOW_NODE)
            await asyncio.sleep(2)
        if mechanism != "live":
            await self._create_keys()
            await asyncio.sleep(1)
        if mechanism in HINTLESS_MECHANISMS:
            await asyncio.gather(*(key.discard_hints() for key in self._keys))
        if mechanism == "rebuild":
            world.crash(SLOW_NODE)
            world.wipe(SLOW_NODE)

    # -- behind the bottleneck ---------------------------------------------------------------------

    async def _begin_transfers(self):
        mechanism = self._plan.mechanism
        if mechanism == "live":
            await self._create_keys()
        elif mechanism == "rebalance":
            await change_membership(self._world, MembershipChanges(weight={SLOW_NODE: 100}))
        elif mechanism in LEAVING_NODES:
            leaving = [LEAVING_NODES[mechanism]]
            await change_membership(self._world, MembershipChanges(leave=leaving))
        else:
            await self._world.start(SLOW_NODE)
        self._small_writes.excuse(STARTED_S)

    async def _keep_reading_missing_keys(self, is_done):
        # Removed keys come first, since nothing waits for them to arrive.
        keys = sorted(self._keys, key=lambda key: not key.is_removed)
        while not is_done.is_set():
            batch = [key for key in keys if not key.is_on_all_primaries()][:READS_AT_ONCE]
            await asyncio.gather(*(key.trigger_read_repair() for key in batch))
            await self._wait_for_read_repairs(batch, is_done)

    async def _reread(self, is_done):
        while not is_done.is_set():
            await self._world.rng("rereads").choice(self._keys).trigger_read_repair()
            await asyncio.sleep(REREAD_PAUSE_S)

    async def _wait_for_read_repairs(self, keys, is_done):
        """Wait until the keys have arrived or their repairs have ended. A read adds a transfer."""
        carried = self._bottleneck.bytes_by_peer
        while not is_done.is_set():
            before_bytes = carried.total()
            await asyncio.sleep(IDLE_AFTER_S)
            is_idle = carried.total() - before_bytes < IDLE_BYTES_MAX
            if is_idle or self._has_no_repairs() or all(key.is_on_all_primaries() for key in keys):
                return

    def _has_no_repairs(self):
        """Whether the link is known to carry no repair, even if overwrites keep it busy."""
        links = [node.ctx.slow_links.by_peer.get(SLOW_NODE) for node in self._world.running_nodes()]
        repair_counts = [link.call_counts[Lane.BACKGROUND] for link in links if link]
        return bool(repair_counts) and not any(repair_counts)

    async def _repair(self):
        """Whether some version of every remaining key reaches all its primaries in time."""
        plan = self._plan
        first_epoch = self._world.node(ENTRY_NODES[0]).ring.epoch
        await self._begin_transfers()
        is_done = asyncio.Event()
        missing = [key for key in self._keys if not key.is_removed]

        def describe_backlog():
            if plan.mechanism in MOVES and not self._has_moved(first_epoch):
                return "the partitions have not moved"
            missing[:] = [key for key in missing if not key.is_on_all_primaries()]
            if missing:
                return f"{len(missing)} keys are missing"
            return "" if all(removal.done() for removal in removals) else "keys are not removed"

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._small_writes.run(is_done))
            tasks.create_task(self._readers.run(is_done))
            if plan.rereads:
                tasks.create_task(self._reread(is_done))
            if plan.mechanism == "read_repair":
                tasks.create_task(self._keep_reading_missing_keys(is_done))
            tasks.create_task(self._events.reset_connections(plan.reset_every_s, is_done))
            begun = tasks.create_task(self._wait_until_transfers_have_begun())
            tasks.create_task(self._run_events(begun))
            fates = {key: tasks.create_task(_meet_fate(key, begun, is_done)) for key in self._keys}
            removals = [fate for key, fate in fates.items() if key.is_removed]
            waves_s = WAVES_S * self._world.cluster.partitions / PARTITIONS
            extra_s = waves_s if plan.mechanism in MOVES else 0.0
            is_repaired = await self._await_transfers(describe_backlog, self._work_bytes(), extra_s)
            is_done.set()
        self._seen["bottlenecks: reads served beside repair"] += self._readers.outcomes[200]
        return is_repaired

    def _work_bytes(self):
        plan = self._plan
        size_bytes = plan.total_bytes
        if plan.mechanism in MOVES:
            changing = [key for key in self._keys if key.fate in ("overwritten", "expires")]
            size_bytes += (SOURCES - 1) * len(changing) * plan.value_bytes
        # Clients compete with repair for the link, and may take half of it.
        return 2 * size_bytes if plan.has_large_requests else size_bytes

    def _has_moved(self, first_epoch):
        placements = [node.ring.placement for node in self._world.running_nodes()]
        return any(
            one and one.epoch > first_epoch and not one.targets and not one.queued
            for one in placements
        )

    def _have_transfers_begun(self):
        if self._plan.value_bytes > self._plan.bytes_per_s:
            return any(self._staged_bytes())
        return self._bottleneck.is_congested

    async def _wait_until_transfers_have_begun(self):
        with suppress(TimeoutError):
            await until(self._have_transfers_begun, within_s=BEGUN_S_MAX, every_s=0.1)
        await asyncio.sleep(self._world.rng("disturbance").uniform(0, 2))
        if any(key.is_removed for key in self._keys) and any(self._staged_bytes()):
            self._seen["bottlenecks: removals during a transfer in pieces"] += 1

    async def _run_events(self, begun):
        plan = self._plan
        await begun
        await self._events.run(plan.events, 0.8 * plan.total_bytes / plan.bytes_per_s)

    async def _await_transfers(self, describe_backlog, size_bytes, extra_s=0.0):
        """Whether the backlog ends before the link could have carried it `SLACK` times."""
        loop = self._world.loop
        events = self._events
        began_s = loop.time()
        began_bytes = self._spare_bytes()
        carried_s = began_s
        while backlog := describe_backlog():
            allowed_bytes = (SLACK + events.restart_count) * size_bytes
            if self._spare_bytes() - began_bytes < allowed_bytes:
                carried_s = loop.time()
            elif loop.time() > carried_s + SLACK_S + events.lost_s + extra_s:
                self._report("repair stalls", f"{backlog} after {loop.time() - began_s:.0f} s")
                return False
            await asyncio.sleep(POLL_S)
            self._retire_removed_node()
            for key in self._keys:
                if key.is_removed and key.has_returned():
                    self._report("resurrected", "a value has returned after collection", key.name)
                    return False
            self._peak_staged_bytes = max(self._peak_staged_bytes, *self._staged_bytes())
            self._peak_waiting_bytes = max([self._peak_waiting_bytes, *self._waiting_bytes()])
        return True

    def _spare_bytes(self):
        """What the link could have carried so far, apart from small reads, which take priority."""
        return self._bottleneck.capacity_bytes - self._readers.unqueued_bytes

    def _waiting_bytes(self):
        return [
            link.call_bytes[Lane.BACKGROUND]
            for node in self._world.running_nodes()
            for link in node.ctx.slow_links.by_peer.values()
        ]

    def _staged_bytes(self):
        return [node.ctx.slow_links.staging.reserved_bytes for node in self._world.running_nodes()]

    def _retire_removed_node(self):
        for node in list(self._world.running_nodes()):
            if node.view.is_removed(node.view.me):
                self._world.retire(node.view.me)

    async def _settle(self):
        """Whether the replicas become equal, and removed keys are collected, on the slow link."""
        world = self._world
        plan = self._plan
        if plan.has_down_node:
            await world.start(DOWN_NODE)
        world.switch_repairs({"anti_entropy": True, "hinted_handoff": True})
        changed = [key for key in self._keys if key.fate != "kept" or plan.sibling_count > 1]
        is_collecting = self._values.get("tombstone_collection", True)

        def describe_backlog():
            if (leaving := LEAVING_NODES.get(plan.mechanism)) in world.names:
                return f"{leaving} has not left"
            if any(node.stores.hints.hint_count for node in world.running_nodes()):
                return "hints are pending"
            for key in changed:
                if key.is_removed and is_collecting and holders(world, key.key):
                    return f"{key.name} is not collected"
                if len({*key.clocks()}) > 1:
                    return f"the replicas of {key.name} differ"
            # A transfer that is still under way could bring back a collected key.
            return "bytes are still staged" if any(self._staged_bytes()) else ""

        collecting_s = 2 * collection_s(plan.stragglers_s_max)
        expired_s = self._created_s + TTL_S * (1 + self._values.get("ttl_jitter", 0))
        if "expires" in plan.fates and not is_collecting:
            await asyncio.sleep(expired_s + 1 - world.loop.time())
        collecting_s += TTL_S * self._values.get("ttl_jitter", 0)
        is_settled = await self._await_transfers(describe_backlog, plan.total_bytes, collecting_s)
        self._seen["bottlenecks: small writes judged"] += len(self._small_writes.judged_writes())
        if failures := self._small_writes.describe_excess_failures():
            self._report("small requests fail", failures)
        if self._peak_staged_bytes > STAGED_COPIES_MAX * plan.total_bytes:
            self._report("staged bytes", f"one node reserved {self._peak_staged_bytes} bytes")
        if self._peak_waiting_bytes > WAITING_COPIES_MAX * plan.total_bytes:
            self._report("waiting bytes", f"{self._peak_waiting_bytes} bytes waited for one link")
        return is_settled

    async def _check_values(self):
        self._bottleneck.change_speed(FAST_BYTES_PER_S)
        await self._world.wait_until_healthy()
        for key in self._keys:
            if error := await key.describe_error():
                rule = "resurrected" if key.is_removed else "lost"
                self._report(rule, error, key.name)
