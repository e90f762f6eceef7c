"""A small, hostile world for transactions, which clients use through the Redis protocol.

Requests for a few keys come in rounds, amid faults of single messages and one event. `history.py`,
`listings.py` and `events.py` list the invariants. One more is for worlds in which nothing fails:

prompt    Every request succeeds within two seconds, which deadlocks or starvation would exceed. An
          EXEC may fail instead if another client has written a watched key.

This is not a profile of the runner, whose faults know nothing of the clients. Here each event
sends, stops and checks requests itself, which keeps the histories short enough to be searched.
"""

import asyncio
import math
from collections import Counter
from dataclasses import replace

from chaos.simulation.world import until
from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.datatypes.locks import visible_lock
from dynamo.core.encoding.codec import decode_siblings
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.chunks import lasting_wrong_chunks
from tests.simulation.support.copies import convergence_problems, copies_by_node
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.support.restoring import restore_backups, take_backups
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.support.upgrades import at_previous_level, levels, upgrade
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.ordering.messages import FaultyMessages
from tests.simulation.swarm.transactions.clients import Clients
from tests.simulation.swarm.transactions.events import TransactionEvents
from tests.simulation.swarm.transactions.groups import WATCH_FAILED, KeyGroup
from tests.simulation.swarm.transactions.history import has_rival
from tests.simulation.swarm.transactions.listings import Listings
from tests.simulation.swarm.transactions.stalls import StepStalls

PROMPT_S = 2.0
IN_FLIGHT_MAX = 8
"""More concurrent requests would make the search for an order too long."""


def run_plan(seed, plan, *, keep_all=False, read_s=None, trial_class=None):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    trial_class = trial_class or TransactionTrial
    messages = FaultyMessages()
    stalls = StepStalls(plan.stalled)
    options = replace(plan.options, keep_all=keep_all, read_s=read_s)
    excused = BAD_DISK_ERRORS if {"fill", "evict"} & set(plan.events) else ()
    with messages.installed(), stalls.installed():
        return in_world(
            seed,
            options,
            lambda world: trial_class(world, plan, messages, stalls).run(),
            excused=excused,
        )


class TransactionTrial:
    """One world.

    Attributes:
        group: the keys in use.
        node: the node that got the latest request.
        shortages: see `KeyGroup`.
    """

    def __init__(self, world, plan, messages, stalls):
        self.world = world
        self.plan = plan
        self.groups = []
        self.listings = Listings(world, self.groups)
        self.clients = Clients(world, plan, self.listings)
        self.group = None
        self.node = world.names[0]
        self.shortages = []
        self.counts = Counter()
        self._messages = messages
        self._stalls = stalls
        self._events = TransactionEvents(self)
        self._rng = world.rng("transactions")
        self._mix = []
        self._requests = set()
        self._tasks = None
        self._rolled_back = []

    async def run(self):
        world, plan = self.world, self.plan
        world.trace.note_readable_event(str(plan))
        await (at_previous_level(world) if plan.past == "upgrade" else world.start_all())
        if "evict" in plan.events:
            await self._enable_eviction()
        if plan.past:
            await getattr(self, f"_{plan.past}")()
            self.counts[f"past {plan.past}"] += 1
        for event in plan.events:
            await self._round(event and getattr(self._events, event))
            self.counts[f"event {event}"] += bool(event)
        await self._judge()
        violations = [violation for group in self.groups for violation in group.violations]
        violations += await lasting_wrong_chunks(world) + world.stalls.broken_rules()
        counts = [self.counts, self._messages.counts, self._stalls.counts]
        counts += [group.counts for group in self.groups]
        return Result.of(
            world,
            violations=violations,
            seen=sum(counts, world.sum_counters()),
            troubles=len(plan.events) + self._messages.counts.total(),
        )

    async def _enable_eviction(self):
        async def enable(node):
            for bucket in DATABASES:
                await node.bucket_properties.change(bucket, {"eviction": "allkeys-random"})

        await self.world.call(self.node, enable)
        await self.world.wait_until_healthy()

    async def _upgrade(self):
        await self._round(lambda: upgrade(self.world, self._rng.choice(self.world.names)))
        await until(lambda: levels(self.world) == {LEVEL_MAX}, within_s=30)

    async def _backup(self):
        """All nodes start from backups of different moments, which may contain locks and records.

        That loses writes, so the keys must only become available again.
        """
        copies = {}

        async def back_up():
            for name in self.world.names:
                copies.update(take_backups(self.world, [name]))
                await self.send_requests(2)

        await self._round(back_up)
        restore_backups(self.world, copies)
        await self.world.start_all()
        self._rolled_back += self.groups
        self.group = None

    def new_group(self, strings, collections=(), collection_type=None):
        """A group of keys in a database of its own."""
        group = KeyGroup(self.world, len(self.groups), strings, collections, collection_type)
        group.shortages = self.shortages
        self.groups.append(group)
        return group

    def _replace_group(self):
        collection_type = self._rng.choice(self.plan.collection_types)
        if collection_type:
            self.group = self.new_group(["a", "b"], ["x", "y"], collection_type)
        else:
            self.group = self.new_group(["a", "b", "c"])

    async def _round(self, event):
        """Send requests, with an event among them. Each unknown outcome weakens the checks."""
        if not self.group or self.group.is_used_up or self._rng.random() < 0.3:
            self._replace_group()
        self._mix = self._rng.choice(self.plan.mixes).split()
        self._begin_faults()
        async with asyncio.TaskGroup() as self._tasks:
            await self.send_requests(self.plan.requests // 2)
            if event:
                happening = self._tasks.create_task(event())
                await self.send_requests(self.plan.requests // 4)
                while not (await asyncio.wait([happening], timeout=0.5 * self._rng.random()))[0]:
                    await self.send_requests(2)
                self._mix = self._mix or self._rng.choice(self.plan.mixes).split()
                self._begin_faults()
            await self.send_requests(self.plan.requests // 2)
        self._end_faults()

    def _begin_faults(self):
        self._messages.begin(self.world, self.plan.faults)
        self._stalls.begin(self.world)

    def _end_faults(self):
        self._messages.end()
        self._stalls.end()

    async def send_requests(self, count, pause_s=None):
        """Start requests at random times, without waiting for their replies."""
        rng = self._rng
        for _ in range(count):
            await asyncio.sleep(rng.expovariate(1.0) * (pause_s or self.plan.pause_s))
            if len(self._requests) >= IN_FLIGHT_MAX:
                await asyncio.wait(self._requests, timeout=0.1, return_when="FIRST_COMPLETED")
            machine = self.world.machines[self.node]
            if rng.random() < self.plan.fickle or machine.is_paused or not machine.is_serving:
                machine = self.world.machines[rng.choice(self.world.names)]
            is_ready = machine.is_serving and not machine.is_paused
            if self._mix and is_ready and len(self._requests) < IN_FLIGHT_MAX:
                self._start_request(machine)

    def _start_request(self, machine):
        if self.group.is_used_up:
            if len(self.groups) >= len(DATABASES) // 2:
                return
            self._replace_group()
        self.node = machine.name
        request = getattr(self.clients, self._rng.choice(self._mix))
        self._requests.add(task := self._tasks.create_task(request(self.group, self.node)))
        task.add_done_callback(self._requests.discard)

    async def calm_down(self, wait_s):
        """Stop the requests and the message faults until the end of the event, and then wait."""
        self._mix = []
        self._end_faults()
        await asyncio.sleep(wait_s)
        await until(lambda: not self._requests, within_s=30)

    async def check_unlocked(self, group, node):
        """Read all keys, write two of them, and read them again."""
        calls = [await group.read_all(node)]
        if len(group.names) > 1:
            calls += [await self.clients.transfer(group, node), await group.read_all(node)]
        for call in calls:
            if not call.is_acknowledged:
                group.report("unlocked", str(call))

    async def _check_recovered(self, group):
        await self.check_unlocked(group, self._rng.choice(self.world.names))

    async def _judge(self):
        world, plan = self.world, self.plan
        self._events.align_clocks()
        world.network.heal_all()
        await world.wait_until_healthy(within_s=120)
        await asyncio.sleep(0 if plan.is_calm else SETTLED_S)
        for group in self.groups:
            if group.names:
                await self._check_recovered(group)
        keys = [group.key(name) for group in self.groups for name in group.names]
        await until(lambda: not convergence_problems(world, keys), within_s=120, every_s=0.25)
        await self.listings.judge()
        error_s = math.inf if "clock" in plan.events else 0.01 + plan.clocks_ms / 1000
        for group in self.groups:
            self._check_no_locks_are_stored(group)
            if plan.is_calm:
                self._check_prompt(group)
            if group not in self._rolled_back:
                group.judge(error_s, world.short_of_space_since_s)

    def _check_no_locks_are_stored(self, group):
        for name in group.names:
            for node, (copy, _) in copies_by_node(self.world, group.key(name)).items():
                if copy and visible_lock(decode_siblings(copy)):
                    group.report("unlocked", f"{node} still stores a lock of {name}")

    def _check_prompt(self, group):
        for call in group.history:
            if call.error == WATCH_FAILED:
                if not (self.plan.ttls_ms or has_rival(call, group.history)):
                    group.report("prompt", f"no write has changed a watched key of {call}")
            elif call.ended_s > call.began_s + PROMPT_S:
                group.report("prompt", str(call))
