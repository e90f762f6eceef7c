"""Clients of counters, locks, queues and collections, whose keys all features share.

Each key has one history, with its commands and with all else that happens to it (`events.py`,
`queues.py`). `ordering/rules.py` judges that. These rules are for errors:

service   enough requests of each family are answered (`support/service.py`)
certain   a healthy cluster without spikes of latency leaves no outcome unknown
planned   where nothing fails, moves and graceful restarts cause no error at a node that is ready
space     a read, or a removal of members, is not refused for lack of space
"""

import asyncio
import math
from dataclasses import replace
from functools import partial

from dynamo.features.redis.api.databases import DATABASES
from dynamo.storage.tables import Table
from tests.simulation.support.checks import Outcome
from tests.simulation.support.service import HEALTHY, SETTLED_S
from tests.simulation.swarm.cluster.nemesis import SHORT
from tests.simulation.swarm.features.clients import FeatureClients
from tests.simulation.swarm.keys.events import KeyEvents
from tests.simulation.swarm.keys.plans import LARGE, draw_keys
from tests.simulation.swarm.keys.queues import QueueClients
from tests.simulation.swarm.ordering.keys import JudgedKey, configure_databases
from tests.simulation.swarm.ordering.operations import REMOVALS

COMMANDS_MAX = 40
"""Then a key is given up for a new one."""

FILLS, FILL_MEMBERS, FILL_MEMBER_BYTES = 40, 4, 20_000
"""What a large key begins with. One command fits into the smallest cache that a seed draws."""

_RESTORE_MET_A_FLUSH = "a bucket was flushed during the restore: restore the page again"
"""The answer in a healthy cluster too: a page is not restored again behind a flush."""


class KeyClients(FeatureClients):
    """They send bursts of commands for one key through several nodes.

    Attributes:
        judged: all keys with a history.
        flushes: by database, the invocations that belong to the history of each of its keys.
    """

    share = 0.9
    excused = frozenset({"key listing failed"})

    @classmethod
    def adapt(cls, plan, rng):
        keys = draw_keys(rng, has_large_keys=bool(plan.troubles.link_bytes_per_s))
        keys = replace(keys, evicts=keys.evicts and SHORT in plan.troubles.kinds)
        return replace(plan, keys=keys)

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self.judged, self.flushes = [], {database: [] for database in plan.keys.databases}
        self._in_use, self._events, options = {}, KeyEvents(self), plan.options
        self._is_punctual = not options.weather.spike_share and options.commit_s[1] < 0.1

    async def prepare(self):
        async def evict(node):
            for database in self.flushes if self.plan.keys.evicts else ():
                policy = {"eviction": "allkeys-random"}
                await node.bucket_properties.change(DATABASES[database], policy)

        await self.world.call(self.world.names[0], evict)
        await configure_databases(self.world)
        await self._events.prepare()
        for key in FILLS * [key for key in self.in_use() if self.is_large(key)]:
            fill = key.begin(self.any_node(), key.kinds[0], members=FILL_MEMBERS)
            lines = [tuple(line.split()) for line in fill.lines(key.name, FILL_MEMBER_BYTES)]
            key.end(fill, await self.last_reply(key, fill.node, *lines))

    async def run(self, until_s):
        plan = self.plan.keys
        async with asyncio.TaskGroup() as group:

            def burst(key):
                for _ in range(self.rng.choice([1, 2, 3])):
                    group.create_task(self._ask_soon(key))

            async def commands():
                burst(self.rng.choice(self.in_use()))

            async def event(name):
                small = [key for key in self.in_use() if not self.is_large(key)]
                if keys := [key for key in small if self._events.suits(name, key)]:
                    burst(key := self.rng.choice(keys))
                    await getattr(self._events, name)(key)

            steps = [(commands, plan.pause_s), *QueueClients(self).steps()]
            steps += [(partial(event, name), plan.event_pause_s) for name in plan.events]
            for step, pause_s in steps:
                group.create_task(self.repeat(step, until_s, pause_s))
        self._events.close()

    async def _ask_soon(self, key):
        await asyncio.sleep(self.rng.choice([0.0, 10 ** self.rng.uniform(-3, -1)]))
        if not key.is_used_up:
            await key.ask(self.any_node())

    def in_use(self):
        """A key for each mix."""
        for slot, mix in enumerate(self.plan.keys.mixes):
            key = self._in_use.get(slot)
            if not key or key.is_used_up or (len(key.history) >= COMMANDS_MAX and mix not in LARGE):
                self._in_use[slot] = self._new_key(mix)
        return [*self._in_use.values()]

    def _new_key(self, mix):
        """No name is the prefix of another, so a dump can select one key."""
        database, ttls_s = self.rng.choice(self.plan.keys.databases), self.plan.commands.ttls_s
        name = f"k{len(self.judged)}:" + self.rng.choice([*[""] * 9, "e" * 600])
        key = JudgedKey(self.world, database, name, mix, ttls_s, self.note_reply)
        key.flushes = self.flushes[database]
        self.judged.append(key)
        self.keys.append(key.key)
        return key

    def spare_name(self, key):
        """A new name in a key's database, which has no history."""
        name = f"spare{len(self.keys)}"
        self.keys.append(key.key._replace(key=name.encode()))
        return name

    @staticmethod
    def is_large(key):
        return " ".join(key.kinds) in LARGE

    def any_node(self):
        return self.rng.choice(self.world.names)

    async def last_reply(self, key, node, *commands):
        """Of a pipeline in a key's database."""
        selected, *replies = await self.send(None, f"SELECT {key.database}", *commands, node=node)
        return replies[-1] if selected == "OK" else selected

    def was_prompt(self, node, since_s, spare=1):
        """The state of the cluster, if a node has had to answer without delay since then."""
        return self._is_punctual and self.world.service.state(node, since_s, spare)

    def note_reply(self, one, began_s, error):
        """Apply the rules for errors. The rest of a long pipeline may be refused."""
        if one.pipeline and one.outcome is not Outcome.UNKNOWN:
            return
        needs_space = not (one.is_read or one.kind in REMOVALS)
        if self.world.service.disks_keep_up or one.is_plain_read:
            self.world.service.note(one.family, one.node, began_s, error, needs_space=needs_space)
        if not error or error.endswith(_RESTORE_MET_A_FLUSH):
            return
        if self.plan.is_faultless and self._is_punctual and self._was_ready(one.node, began_s):
            self.broken("planned", one.node, f"{one}: {error}")
        elif one.outcome is Outcome.UNKNOWN and self.was_prompt(one.node, began_s, 0) == HEALTHY:
            self.broken("certain", one.node, f"{one}: {error}")
        never_writes = one.is_plain_read and not one.is_watched
        is_owed = never_writes or (not needs_space and self._had_reserves(began_s))
        if "no free space" in error and is_owed:
            self.broken("space", one.node, f"{one}: {error}")

    def _had_reserves(self, since_s):
        """The fault `full` can take them too. Removals and a coordinator's new term need them."""
        return "full" not in self.plan.troubles.kinds or not any(
            one.disk.exhausted or one.changed_s > since_s - SETTLED_S
            for one in self.world.machines.values()
        )

    def _was_ready(self, node, since_s):
        machine = self.world.machines[node]
        is_ready = machine.is_serving and not machine.api.readiness.why_not_ready()
        return is_ready and machine.changed_s < since_s

    async def judge(self):
        evicts_from_s = self.world.short_of_space_since_s if self.plan.keys.evicts else math.inf
        for key in self.judged:
            key.evicts_from_s = evicts_from_s
            await key.read_at_last()
        await self._events.judge()
        for key in self.judged:
            key.judge(self.plan.commands.error_s)
            self.violations += key.violations
            self.counts += key.counts
            key.counts.clear()
        engines = (self.world.machines[name].engine for name in self.world.names)
        self.counts["chunks at the end"] = sum(engine.count(Table.CHUNKS) for engine in engines)

    judge_collected = judge
