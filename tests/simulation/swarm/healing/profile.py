"""Checks that stale reads end two seconds after a fault, although its hints are still pending."""

import asyncio
import json
import math
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.world import until
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.hints import key_filter
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.rpc.caller import OutgoingConnection
from tests.planted.replacing import replaced
from tests.simulation.support.calm import wait_for_recovery
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.upgrades import levels, upgrade
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.grace.clients import LargeValues
from tests.simulation.swarm.healing.clients import HealingClient
from tests.simulation.swarm.healing.delays import BACKLOG_BUCKET, BACKLOG_KEYS, DelayCheck
from tests.simulation.swarm.healing.faults import FAULTS, HandoffThrottle
from tests.simulation.swarm.healing.listings import ListingCheck
from tests.simulation.swarm.healing.workloads import CHECKS
from tests.simulation.swarm.onset.workloads import KindsOfRequest
from tests.simulation.swarm.parts.configurations import ColdCaches

RESTARTS = ("restart_holder", "restart_target")
MOVES = ("join", "leave", "remove")
OBSTRUCTIONS = ("freeze_holder", "slow_holder", "isolate_target")

GUARANTEE_AFTER_S = 2.0
BRIEF_STALL_S = (0.15, 0.8)
CLIENTS_PER_CHECK = 2


class PendingHints(KindsOfRequest):
    """Writes during each fault, and checks while the hints are pending, even at the next fault.

    Attributes:
        n: the `n_val`; 0 for all nodes but two.
        machines: how many machines six nodes share, with quorums that count machines.
        event: what happens during handoff, before the first check. `stall_holders` happens during
            it, and `remove` only follows a crash. Later rounds have a `later_event`, since a
            removed node must not hold hints.
        moved_nodes: how many nodes join, leave or are removed, if enough would remain.
        finishes_move: whether the check waits until the event's partitions have moved.
        releases: `mixed` keeps some nodes on the previous release. `upgraded` raises the feature
            level while the first round's hints are pending.
        value_bytes: the size of the values in the `LargeValues` workload.
        has_tiny_filter: whether the announced keys saturate their filter.
        ends_with_full_disks: whether listings are finally checked while disks refuse their hints.
    """

    name = "pending-hints"
    lead_s = 0.5
    awaits_recovery = False
    disables_repair = True
    node_settings = {"anti_entropy": False}
    n = OneOf(2, 3, 3, 3, 3, 3, 0)
    machines = OneOf(0, 3, 3)
    event = OneOf(None, *RESTARTS, *OBSTRUCTIONS, "stall_holders", *MOVES, "remove", "remove")
    later_event = OneOf(None, None, *RESTARTS)
    moved_nodes = OneOf(1, 2, 2)
    finishes_move = OneOf(False, False, True, True, True)
    releases = OneOf(*["current"] * 8, "mixed", "upgraded")
    value_bytes = OneOf(20_000, 20_000, 300_000, USUAL_TIMEOUT_BYTES_MAX + 1)
    has_tiny_filter = OneOf(False, False, False, False, True)
    ends_with_full_disks = OneOf(False, True)
    hints_before_reads = True

    @property
    def excused(self):
        return ["failed to store a write"] if self.ends_with_full_disks else []

    def configure(self, options):
        self.n = self.n or options.nodes - 2
        self.machines = self.machines if options.nodes == 6 else 0
        self.sloppy_properties = {"n_val": self.n, "sloppy_quorum": True}
        quorum_unit = "machine" if self.machines else "node"
        self.cluster_settings = {"quorum_unit": quorum_unit, "stragglers_s_max": 3.0}
        return replace(super().configure(options), shared=self.machines)

    @contextmanager
    def installed(self):
        self._may_use_new_messages = self.releases == "current"
        filter_bytes = 1 if self.has_tiny_filter else key_filter.FILTER_BYTES
        with (
            HandoffThrottle().installed() as self._throttle,
            replaced(OutgoingConnection, "send", self._checking_levels),
            patch.object(key_filter, "FILTER_BYTES", filter_bytes),
        ):
            yield

    def _checking_levels(self, send):
        def checked_send(connection, request, *arguments):
            if request.level > LEVEL_MIN and not self._may_use_new_messages:
                self.report("message above the feature level", "*", type(request).__name__)
            send(connection, request, *arguments)

        return checked_send

    def prepare_machines(self, world):
        if not self.hints_before_reads:
            world.switch_repairs({"hints_before_reads": False})
        if self.releases != "current":
            for machine in world.machines.values():
                machine.level_max = LEVEL_MIN

    async def set_up(self):
        world = self.world
        for name in {"current": (), "mixed": world.names[1:]}.get(self.releases, world.names):
            await world.stop(name)
            world.machines[name].level_max = LEVEL_MAX
        await world.start_all()
        await super().set_up()
        await self.site.wait_until_settled()
        self._ports = HttpPorts(world)
        self._delays = DelayCheck(world, self._ports, self)
        self._listings = ListingCheck(world, self._ports, self.site.seen)
        self._writers = self._clients = [*self._create_clients()]
        await asyncio.gather(*(client.prepare() for client in self._clients))
        self._listing = self.site.in_background(self._listings.run())

    async def run(self):
        [fault] = self.site.round.faults
        event = self.event if len(self.site.faults) == 1 else self.later_event
        if event == "remove" and not fault.is_crash:
            event = None
        self.count(event or "no event")
        await self._run_until_guarantee(fault, event)
        # Some keys stay unread, so that their hints must survive the next fault.
        is_last = len(self.site.faults) == len(self.site.plan.rounds)
        self._writers = [client for client in self._clients if is_last or self.rng.random() < 0.6]
        if event == "stall_holders":
            await self._check_during_stall(self._writers)
        else:
            await self._check(self._writers)

    async def check(self):
        self._throttle.is_active = False
        await until(lambda: not self._count_hints().total(), within_s=60, every_s=0.5)
        await self.site.wait_until_settled()
        await wait_for_recovery(self.world)
        self._listing.cancel()
        await self._listings.check_after_handoff()
        await asyncio.gather(*(client.check_after_handoff() for client in self._clients))
        if self.ends_with_full_disks:
            await self._listings.check_with_full_disks()
        for checker in (*self._clients, self._delays, self._listings):
            self.site.violations += checker.violations

    def _create_clients(self):
        for kind, scripts in CHECKS.items():
            for number, script in enumerate(scripts * CLIENTS_PER_CHECK):
                workload = kind(self.world, self._ports, f"{kind.__name__}{number}", self.n)
                if kind is LargeValues:
                    workload.value_bytes = self.value_bytes
                yield HealingClient(self.world, workload, script)

    async def _run_until_guarantee(self, fault, event):
        """Write during a fault, run its event, and return at the moment the guarantee begins."""
        departing = self._choose_departing(fault)
        async with self.site.round.fault_hold:
            await until(lambda: fault.began_s < math.inf, within_s=1)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._write_backlog(fault, event))
                tasks.create_task(self._listings.write(fault.entry_nodes, fault.duration_s))
                for client in self._writers:
                    delay_s = self.rng.uniform(0.2, fault.duration_s)
                    tasks.create_task(self._write_later(client, fault, delay_s))
            if event == "remove":
                for name in departing:
                    self.world.retire(name)
                    fault.killed.remove(name)
        await until(lambda: fault.ended_s < math.inf, within_s=60)
        await self._wait_until_serving()
        needs_upgrade = self.releases == "upgraded" and not self._may_use_new_messages
        if needs_upgrade and event != "remove":
            await self._raise_level()
        if event in MOVES:
            await self._move(event, departing)
            if needs_upgrade and event == "remove":  # a dead member blocks the upgrade
                await self._raise_level()
                await asyncio.sleep(GUARANTEE_AFTER_S)
            return
        if event in RESTARTS:
            await self._restart(event, fault)
        elif event in OBSTRUCTIONS:
            await self._obstruct_delivery(event, fault)
        await asyncio.sleep(GUARANTEE_AFTER_S)

    async def _write_backlog(self, fault, event):
        """Write keys that the check does not read. Their hints are the first in the queue."""
        keys = [{"key": f"k{number}", "value": "x"} for number in range(BACKLOG_KEYS)]
        body = json.dumps({"keys": keys}).encode()
        node = next(name for name in fault.entry_nodes if name not in fault.victims)
        await self._ports.ask(node, "POST", f"{BACKLOG_BUCKET}/bulk/put", {}, body)
        if event in OBSTRUCTIONS:
            await self._delays.write_counters(node)

    async def _write_later(self, client, fault, delay_s):
        await asyncio.sleep(delay_s)
        await client.write_during_fault(fault.entry_nodes)

    async def _wait_until_serving(self):
        machines = [self.world.machines[name] for name in self.world.names]
        await until(lambda: all(machine.is_serving for machine in machines), within_s=30)

    async def _raise_level(self):
        world = self.world
        await asyncio.sleep(GUARANTEE_AFTER_S)
        self._may_use_new_messages = True
        await upgrade(world, world.names[0])
        await until(lambda: levels(world) == {LEVEL_MAX}, within_s=30)

    def _count_hints(self):
        nodes = self.world.running_nodes()
        return Counter({node.view.me: node.stores.hints.hint_count for node in nodes})

    def _busiest_holder(self):
        return self._count_hints().most_common(1)[0][0]

    async def _restart(self, event, fault):
        world = self.world
        await asyncio.sleep(self.rng.uniform(0, 3))
        names = fault.victims if event == "restart_target" else [self._busiest_holder()]
        how = self.rng.choice(("stop", "kill", "power_off"))
        for name in names:
            if how == "stop":
                await world.stop(name)
            else:
                world.crash(name, silent=how == "power_off")
        await asyncio.sleep(self.rng.choice((0, 0.3, 2)))
        await asyncio.gather(*map(world.start, names))
        await self._wait_until_serving()

    async def _obstruct_delivery(self, event, fault):
        await asyncio.sleep(GUARANTEE_AFTER_S)
        if event == "freeze_holder":
            await self._delays.freeze_holder(self._busiest_holder())
        elif event == "slow_holder":
            await self._delays.slow_down_holder(self._busiest_holder())
        else:
            await self._delays.isolate_target(self.rng.choice(fault.victims))

    def _choose_departing(self, fault):
        """The victims that may leave or be removed. Every partition keeps one of its replicas."""
        n = self.n
        spare_nodes = len(self.world.names) - max(n, 3)
        return fault.victims[: min(self.moved_nodes, spare_nodes, n - 1)]

    async def _move(self, event, departing):
        """Change the members. Only a removal ends a fault, and so postpones the guarantee."""
        world = self.world
        await asyncio.sleep(GUARANTEE_AFTER_S)
        if event == "join":
            joining = [world.add_machine(join="ask") for _ in range(self.moved_nodes)]
            await asyncio.gather(*map(world.start, joining))
            await asyncio.sleep(GUARANTEE_AFTER_S)
            changes = MembershipChanges(join=joining)
        elif event == "leave":
            changes = MembershipChanges(leave=departing)
        else:
            changes = MembershipChanges(dead=departing)
        epoch = world.node(world.names[0]).ring.epoch
        await change_membership(world, changes, at=world.names[0])
        if event == "remove":
            await asyncio.sleep(GUARANTEE_AFTER_S)

        def has_moved():
            placements = [node.ring.placement for node in world.running_nodes()]
            return any(one and one.epoch > epoch and not one.targets for one in placements)

        if self.finishes_move:
            await until(has_moved, within_s=60)
        await asyncio.sleep(self.rng.uniform(0, self.rng.choice((0.05, 2))))

    async def _check(self, clients):
        self.count("clients checked", sum(client.is_certain for client in clients))
        self.site.note(f"the check begins; hints: {self._count_hints()}")

        async def check(client, delay_s):
            await asyncio.sleep(delay_s)
            await client.check()

        await asyncio.gather(*(check(client, self.rng.uniform(0, 0.3)) for client in clients))
        assert self._count_hints().total(), "the backlog did not outlast the check"

    async def _check_during_stall(self, clients):
        """Requests that could lose data stay correct during a brief stall of the holders."""
        world = self.world
        stall_s = self.rng.uniform(*BRIEF_STALL_S)
        for holder, _ in self._count_hints().most_common(2):
            world.pause(holder)
            world.loop.call_later(stall_s, world.resume, holder)
        protected = [client for client in clients if not client.workload.merges]
        await asyncio.gather(self._check(protected), asyncio.sleep(stall_s))
        await asyncio.sleep(GUARANTEE_AFTER_S)
        await self._check([client for client in clients if client.workload.merges])


PROFILE = Profile(
    nodes=(4, 5, 5, 5, 6, 6),
    configurations=Choice((ColdCaches,), counts=(0, 0, 0, 0, 1)),
    workloads=Choice((PendingHints,)),
    faults=Choice(FAULTS),
    rounds=(1, 1, 1, 2, 2),
)
