"""Checks that stale reads end two seconds after a fault, although its hints are still pending."""

import asyncio
import json
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.hints import key_filter
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.features.redis.api.databases import DATABASES
from dynamo.rpc.caller import OutgoingConnection
from dynamo.settings.schema import ClusterConfig
from tests.planted.replacing import replaced
from tests.simulation.support.calm import wait_for_recovery
from tests.simulation.support.checks import Violation
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import levels, upgrade
from tests.simulation.swarm.cluster.plans import SLOW_READ_S
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.grace.clients import LargeValues
from tests.simulation.swarm.healing.clients import HealingClient
from tests.simulation.swarm.healing.delays import BACKLOG_BUCKET, BACKLOG_KEYS, DelayCheck
from tests.simulation.swarm.healing.faults import Fault, HandoffThrottle
from tests.simulation.swarm.healing.listings import ListingCheck
from tests.simulation.swarm.healing.plans import MOVES, OBSTRUCTIONS, RESTARTS
from tests.simulation.swarm.healing.workloads import CHECKS
from tests.simulation.swarm.onset.workloads import SLOPPY_DATABASE

BUCKET_TYPES = {
    "plain": {"allow_mult": False},
    "siblings": {"allow_mult": True},
    "sets": {"datatype": "set"},
    "counters": {"datatype": "counter"},
}
GUARANTEE_AFTER_S = 2.0
BRIEF_STALL_S = (0.15, 0.8)
CLIENTS_PER_CHECK = 2


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        shared=plan.machines,
        partitions=8,
        read_s=SLOW_READ_S if plan.has_cold_caches else None,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(
            bucket_types={name: given | {"n_val": plan.n} for name, given in BUCKET_TYPES.items()},
            quorum_unit="machine" if plan.machines else "node",
            stragglers_s_max=3.0,
        ),
        keep_all=keep_all,
    )
    options = replace(options, settings=replace(options.settings, anti_entropy=False))
    with ExitStack() as patches:
        if plan.has_tiny_filter:
            patches.enter_context(patch.object(key_filter, "FILTER_BYTES", 1))
        excused = ["failed to store a write"] if plan.ends_with_full_disks else []
        return in_world(
            seed, options, lambda world: _Trial(world, plan, patches).run(), excused=excused
        )


class _Trial:
    def __init__(self, world, plan, patches):
        self._world = world
        self._plan = plan
        self._rng = world.rng("trial")
        self._ports = HttpPorts(world)
        self._delays = DelayCheck(world, self._ports, plan)
        self._clients = []
        self._violations = []
        self._seen = Counter()
        self._listings = ListingCheck(world, self._ports, self._seen)
        self._may_use_new_messages = plan.releases == "current"
        self._throttle = patches.enter_context(HandoffThrottle().installed())
        patches.enter_context(replaced(OutgoingConnection, "send", self._checking_levels))

    def _checking_levels(self, send):
        def checked_send(connection, request, *arguments):
            if request.level > LEVEL_MIN and not self._may_use_new_messages:
                self._report("message above the feature level", type(request).__name__)
            send(connection, request, *arguments)

        return checked_send

    def _report(self, rule, text):
        text = f"at {self._world.loop.time():.3f} s: {text}"
        self._violations.append(Violation(rule=rule, key="*", text=text))

    async def run(self):
        world = self._world
        world.trace.note_readable_event(str(self._plan))
        await self._start_cluster()
        self._clients = [*self._create_clients()]
        await asyncio.gather(*(client.prepare() for client in self._clients))
        await asyncio.sleep(0.5)
        listing = asyncio.create_task(self._listings.run())
        writers = self._clients
        for number, planned in enumerate(self._plan.rounds, 1):
            await self._run_round(planned, writers)
            # Some keys stay unread, so that their hints must survive the next fault.
            is_last = number == len(self._plan.rounds)
            writers = [client for client in self._clients if is_last or self._rng.random() < 0.6]
            if planned.event == "stall_holders":
                await self._check_during_stall(writers)
            else:
                await self._check(writers)
        self._throttle.is_active = False
        await self._finish_handoff()
        listing.cancel()
        with suppress(asyncio.CancelledError):
            await listing
        await self._listings.check_after_handoff()
        await asyncio.gather(*(client.check_after_handoff() for client in self._clients))
        if self._plan.ends_with_full_disks:
            await self._listings.check_with_full_disks()
        found = [violation for client in self._clients for violation in client.violations]
        found += self._delays.violations + self._listings.violations
        return Result.of(
            world,
            violations=self._violations + found + world.stalls.broken_rules(),
            seen=self._seen + world.sum_counters(),
            troubles=len(self._plan.rounds),
        )

    async def _start_cluster(self):
        world = self._world
        plan = self._plan
        if not plan.hints_before_reads:
            world.switch_repairs({"hints_before_reads": False})
        if plan.releases != "current":
            for machine in world.machines.values():
                machine.level_max = LEVEL_MIN
        await world.start_all()
        if plan.releases != "current":
            upgraded = world.names[1:] if plan.releases == "mixed" else world.names
            for name in upgraded:
                await world.stop(name)
                world.machines[name].level_max = LEVEL_MAX
            await world.start_all()
        database = DATABASES[SLOPPY_DATABASE]
        sloppy = {"n_val": plan.n, "sloppy_quorum": True}
        await world.call("n1", lambda node: node.bucket_properties.change(database, sloppy))
        await asyncio.sleep(2)
        await world.wait_until_healthy()

    def _create_clients(self):
        for kind, scripts in CHECKS.items():
            for number, script in enumerate(scripts * CLIENTS_PER_CHECK):
                workload = kind(self._world, self._ports, f"{kind.__name__}{number}", self._plan.n)
                if kind is LargeValues:
                    workload.value_bytes = self._plan.value_bytes
                yield HealingClient(self._world, workload, script)

    async def _run_round(self, planned, writers):
        """Run a fault and its event, and return at the moment when the guarantee begins."""
        world = self._world
        await world.restart_exited_nodes()
        fault = Fault(world, planned, self._plan.n, self._rng)
        self._seen[f"healing: {planned.fault}"] += 1
        fault.begin()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write_backlog(fault, planned))
            tasks.create_task(self._listings.write(fault.entry_nodes, planned.duration_s))
            for client in writers:
                delay_s = self._rng.uniform(0.2, planned.duration_s)
                tasks.create_task(self._write_later(client, fault, delay_s))
        departing = self._choose_departing(planned, fault)
        if planned.event == "remove":
            for name in departing:
                world.retire(name)
        await fault.end()
        await self._wait_until_serving()
        needs_upgrade = self._plan.releases == "upgraded" and not self._may_use_new_messages
        if needs_upgrade and planned.event != "remove":
            await self._raise_level()
        if planned.event:
            self._seen[f"healing: {planned.event}"] += 1
        if planned.event in MOVES:
            await self._move(planned, departing)
            if needs_upgrade and planned.event == "remove":  # a dead member blocks the upgrade
                await self._raise_level()
                await asyncio.sleep(GUARANTEE_AFTER_S)
            return
        if planned.event in RESTARTS:
            await self._restart(planned.event, fault)
        elif planned.event in OBSTRUCTIONS:
            await self._obstruct_delivery(planned.event, fault)
        await asyncio.sleep(GUARANTEE_AFTER_S)

    async def _write_backlog(self, fault, planned):
        """Write keys that the check does not read. Their hints are the first in the queue."""
        keys = [{"key": f"k{number}", "value": "x"} for number in range(BACKLOG_KEYS)]
        body = json.dumps({"keys": keys}).encode()
        node = next(name for name in fault.entry_nodes if name not in fault.victims)
        await self._ports.ask(node, "POST", f"{BACKLOG_BUCKET}/bulk/put", {}, body)
        if planned.event in OBSTRUCTIONS:
            await self._delays.write_counters(node)

    async def _write_later(self, client, fault, delay_s):
        await asyncio.sleep(delay_s)
        await client.write_during_fault(fault.entry_nodes)

    async def _wait_until_serving(self):
        machines = [self._world.machines[name] for name in self._world.names]
        await until(lambda: all(machine.is_serving for machine in machines), within_s=30)

    async def _raise_level(self):
        world = self._world
        await asyncio.sleep(GUARANTEE_AFTER_S)
        self._may_use_new_messages = True
        await upgrade(world, world.names[0])
        await until(lambda: levels(world) == {LEVEL_MAX}, within_s=30)

    def _count_hints(self):
        nodes = self._world.running_nodes()
        return Counter({node.view.me: node.stores.hints.hint_count for node in nodes})

    def _busiest_holder(self):
        return self._count_hints().most_common(1)[0][0]

    async def _restart(self, event, fault):
        world = self._world
        await asyncio.sleep(self._rng.uniform(0, 3))
        names = fault.victims if event == "restart_target" else [self._busiest_holder()]
        how = self._rng.choice(("stop", "kill", "power_off"))
        for name in names:
            if how == "stop":
                await world.stop(name)
            else:
                world.crash(name, silent=how == "power_off")
        await asyncio.sleep(self._rng.choice((0, 0.3, 2)))
        await asyncio.gather(*map(world.start, names))
        await self._wait_until_serving()

    async def _obstruct_delivery(self, event, fault):
        await asyncio.sleep(GUARANTEE_AFTER_S)
        if event == "freeze_holder":
            await self._delays.freeze_holder(self._busiest_holder())
        elif event == "slow_holder":
            await self._delays.slow_down_holder(self._busiest_holder())
        else:
            await self._delays.isolate_target(self._rng.choice(fault.victims))

    def _choose_departing(self, planned, fault):
        """The victims that may leave or be removed. Every partition keeps one of its replicas."""
        n = self._plan.n
        spare_nodes = len(self._world.names) - max(n, 3)
        return fault.victims[: min(planned.moved_nodes, spare_nodes, n - 1)]

    async def _move(self, planned, departing):
        """Change the members. Only a removal ends a fault, and so postpones the guarantee."""
        world = self._world
        await asyncio.sleep(GUARANTEE_AFTER_S)
        if planned.event == "join":
            joining = [world.add_machine(join="ask") for _ in range(planned.moved_nodes)]
            await asyncio.gather(*map(world.start, joining))
            await asyncio.sleep(GUARANTEE_AFTER_S)
            changes = MembershipChanges(join=joining)
        elif planned.event == "leave":
            changes = MembershipChanges(leave=departing)
        else:
            changes = MembershipChanges(dead=departing)
        epoch = world.node(world.names[0]).ring.epoch
        await change_membership(world, changes, at=world.names[0])
        if planned.event == "remove":
            await asyncio.sleep(GUARANTEE_AFTER_S)

        def has_moved():
            placements = [node.ring.placement for node in world.running_nodes()]
            return any(one and one.epoch > epoch and not one.targets for one in placements)

        if planned.finishes_move:
            await until(has_moved, within_s=60)
        await asyncio.sleep(self._rng.uniform(0, self._rng.choice((0.05, 2))))

    async def _check(self, clients):
        self._seen["healing: clients checked"] += sum(client.is_certain for client in clients)
        self._world.trace.note_readable_event(f"the check begins; hints: {self._count_hints()}")

        async def check(client, delay_s):
            await asyncio.sleep(delay_s)
            await client.check()

        await asyncio.gather(*(check(client, self._rng.uniform(0, 0.3)) for client in clients))
        assert self._count_hints().total(), "the backlog did not outlast the check"

    async def _check_during_stall(self, clients):
        """Requests that could lose data stay correct during a brief stall of the holders."""
        world = self._world
        stall_s = self._rng.uniform(*BRIEF_STALL_S)
        for holder, _ in self._count_hints().most_common(2):
            world.pause(holder)
            world.loop.call_later(stall_s, world.resume, holder)
        protected = [client for client in clients if not client.workload.merges]
        await asyncio.gather(self._check(protected), asyncio.sleep(stall_s))
        await asyncio.sleep(GUARANTEE_AFTER_S)
        await self._check([client for client in clients if client.workload.merges])

    async def _finish_handoff(self):
        await until(lambda: not self._count_hints().total(), within_s=60, every_s=0.5)
        for _ in range(60):  # a node that has left must be retired before the others agree
            await self._world.restart_exited_nodes()
            if not self._world.describe_disagreements():
                break
            await asyncio.sleep(0.5)
        await wait_for_recovery(self._world)
