"""A small, hostile world for the order of commands: few keys, all in one partition.

Commands come in rounds, amid faults of single messages and at most one event. `rules.py` judges
their histories, and `sequences.py` the order of writes to different keys. Two more rules are for
worlds in which nothing fails while commands run:

certain   every command is answered; beside a move or a jump of clocks it may be refused,
          but its outcome is never unknown, except for a plain SET just after most clocks have
          jumped ahead by 10 s or more
one link  with one link cut for long, each node answers 99 % of its commands

This is not a profile of the runner, whose rounds last for a time. The search for an order needs
short histories, so a round here has a number of commands, and an event happens between them.
"""

import asyncio
import itertools
import math
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import replace

from chaos.simulation.world import until
from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.core.ids import Key, encode_key
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.membership.cluster_time import CHECK_S, INTERVAL_S
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.copies import convergence_problems, tombstones
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.ordering.events import ClusterEvents
from tests.simulation.swarm.ordering.keys import JudgedKey, configure_databases
from tests.simulation.swarm.ordering.messages import FaultyMessages
from tests.simulation.swarm.ordering.pasts import KeyPasts
from tests.simulation.swarm.ordering.sequences import WriteSequences

ANSWERED_SHARE_MIN = 0.99
COLLECTED_S_MAX = 25.0
LEAP_NOTICED_S_MAX = INTERVAL_S + 2 * CHECK_S


def run_plan(seed, plan, *, keep_all=False, read_s=None):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    messages, options = FaultyMessages(), replace(plan.options, keep_all=keep_all, read_s=read_s)
    with messages.installed():
        return in_world(seed, options, lambda world: OrderingTrial(world, plan, messages).run())


class OrderingTrial:
    """One world.

    Attributes:
        keys: those in use.
    """

    def __init__(self, world, plan, messages):
        self.world, self.plan, self.keys = world, plan, []
        self._messages, self._events = messages, ClusterEvents(world)
        self._rng, self._numbers = world.rng("ordering"), itertools.count()
        self._sequences = WriteSequences(world)
        self._all_keys, self._replies, self._counts = [], defaultdict(list), Counter()

    async def run(self):
        world, plan, rng = self.world, self.plan, self._rng
        await self._prepare()
        for number in range(plan.rounds):
            if number and not plan.has_cut_link and rng.random() < plan.collects:
                await self._await_collection()
            self.keys = [self._kept_or_new(key) if number else key for key in self.keys]
            event = rng.choice([None, *plan.events])
            self._counts[f"event {event}"] += bool(event)
            await self.round(event and getattr(self._events, event), plan.sequences)
        violations = [*self._unanswered()]
        self._events.align_clocks()
        await self.settle()
        for key in self._all_keys:
            await key.read_at_last()
            key.judge(math.inf if "clock" in plan.events else 0.01 + plan.clocks_ms / 1000)
        await self._sequences.judge()
        violations += self._sequences.violations + world.stalls.broken_rules()
        counts = [self._counts, self._messages.counts, self._sequences.counts]
        counts += [key.counts for key in self._all_keys]
        return Result.of(
            world,
            violations=[one for key in self._all_keys for one in key.violations] + violations,
            seen=sum(counts, world.sum_counters()),
            troubles=self._counts.total() + self._messages.counts.total(),
        )

    async def _prepare(self):
        world, plan = self.world, self.plan
        world.trace.note_readable_event(str(plan))
        for machine in world.machines.values() if plan.past == "upgrade" else ():
            machine.level_max = LEVEL_MIN
        await world.start_all()
        self.keys = [self._new_key() for _ in range(plan.keys)]
        if plan.past:
            await KeyPasts(self).run(plan.past)
            self._counts[f"past {plan.past}"] += 1
            self._replies.clear()
        await configure_databases(world)
        if plan.has_cut_link:
            self._events.cut_one_link()
            self._counts["one link cut"] += 1
            await asyncio.sleep(SETTLED_S)

    def _kept_or_new(self, key):
        """Without deletes a key is missing only once. And each unknown outcome excuses more."""
        is_deleted = any(kind.endswith("del") for kind in key.kinds)
        is_kept = not key.is_used_up and self._rng.random() < (0.8 if is_deleted else 0.3)
        return key if is_kept else self._new_key()

    def _new_key(self):
        """Keys of one partition share a promise and a floor."""
        plan, ring = self.plan, self.world.node("n1").ring
        database, mix = self._rng.choice(plan.databases), self._rng.choice(plan.mixes)
        name = next(
            name
            for name in map("k{}".format, self._numbers)
            if ring.partition_of(encode_key(Key(*DATABASES[database], name.encode()))) == 0
        )
        key = JudgedKey(self.world, database, name, mix, plan.ttls_s, self._note_reply)
        self._all_keys.append(key)
        return key

    async def round(self, event=None, sequences=0):
        """Some commands for each key, and an event among them. A few more follow it."""
        plan = self.plan
        self._messages.begin(self.world, plan.faults)
        async with asyncio.TaskGroup() as group:
            for key in self.keys:
                group.create_task(self._work(group, key, plan.commands, plan.pause_s))
            for _ in range(sequences):
                group.create_task(self._sequences.write_one())
            if event:
                await asyncio.sleep(self._rng.random() * plan.commands * plan.pause_s)
                happening = group.create_task(event())
                while not (await asyncio.wait([happening], timeout=self._rng.random()))[0]:
                    await self._work(group, self._rng.choice(self.keys), 2, plan.pause_s)
                for key in self.keys:
                    group.create_task(self._work(group, key, 2, plan.pause_s))
        self._messages.end()

    async def _work(self, group, key, commands, pause_s):
        rng, node = self._rng, None
        for _ in range(commands):
            await asyncio.sleep(rng.expovariate(1.0) * pause_s)
            if node is None or rng.random() < self.plan.fickle:
                node = rng.choice(self.world.names)
            if self.world.machines[node].is_serving and not key.is_used_up:
                share = self.plan.grouped
                is_pipeline = share and rng.random() < share
                group.create_task(key.ask_pipeline(node) if is_pipeline else key.ask(node))
                if share and rng.random() < share:
                    group.create_task(key.ask(node))

    async def _await_collection(self):
        """Until a replica has collected a key. The others are about to."""
        world = self.world

        def collected():
            return sum(node.stats.counters.tombstones_collected for node in world.running_nodes())

        if tombstones(world, [key.key for key in self._all_keys]):
            before = collected()
            with suppress(TimeoutError):  # a value that only one replica had may have spread
                await until(lambda: collected() > before, within_s=COLLECTED_S_MAX, every_s=0.05)

    async def settle(self):
        """Wait until all replicas are equal, so that whatever was stranded has spread."""
        world, keys = self.world, [key.key for key in self._all_keys]
        world.network.heal_all()
        await asyncio.sleep(0.5)  # for slow messages
        await until(
            lambda: not convergence_problems(world, keys) + world.describe_disagreements(),
            within_s=120,
            every_s=0.25,
        )

    def _note_reply(self, invocation, _began_s, error):
        if not (error and self._is_explained_by_leap(invocation, error)):
            self._replies[invocation.node].append((invocation, error))

    def _is_explained_by_leap(self, invocation, error):
        """A leap can overtake the stamp of a plain SET, or the TTL that a command is extending."""
        is_exposed = invocation.kind in ("set", "setex") or "stored too late" in error
        return is_exposed and any(
            invocation.sent_s < leap_s + LEAP_NOTICED_S_MAX for leap_s in self._events.leaps_s
        )

    def _unanswered(self):
        plan = self.plan
        for node, replies in () if plan.has_faults else self._replies.items():
            failed = [
                f"{one} {error}"
                for one, error in replies
                if error and (error.outcome is Outcome.UNKNOWN or not plan.events)
            ]
            if len(failed) > (1 - ANSWERED_SHARE_MIN) * len(replies) * plan.has_cut_link:
                text = f"{len(failed)} of {len(replies)} have failed, first {failed[0]}"
                yield Violation(
                    rule="one link" if plan.has_cut_link else "certain", key=node, text=text
                )
