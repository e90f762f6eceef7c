"""Clients of consistent buckets in the swarm's cluster, over HTTP.

`register.py` and `consistent_keys.py` have the rules for each key. While a majority of a key's
primaries is healthy, it must answer (`support/service.py`).
"""

import asyncio
from dataclasses import replace

from dynamo.core.ids import Bucket, Key
from tests.simulation.support.asking import BUCKET
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT, MIXES, ConsistentKey
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.features.clients import FeatureClients

CALLS_MAX = 60
"""Then a key is given up for a new one."""

KEYS_IN_USE = 3


def with_bucket_types(options, bucket_types):
    """The options of a world whose cluster has these types too."""
    cluster = replace(
        options.cluster, bucket_types={**options.cluster.bucket_types, **bucket_types}
    )
    return replace(options, cluster=cluster)


class ConsistentClients(FeatureClients):
    """They send bursts of requests for one key through several nodes."""

    share = 0.3
    excused = frozenset({"key listing failed"})

    @classmethod
    def adapt(cls, plan, rng):
        given = {"consistent": True, "n_val": 3, "compression": rng.random() < 0.5}
        return replace(plan, options=with_bucket_types(plan.options, {CONSISTENT: given}))

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self._bucket, self._ports = Bucket(CONSISTENT.encode(), BUCKET), HttpPorts(world)
        self._mixes, self._flushes = self.rng.sample(MIXES, KEYS_IN_USE), []
        self._judged, self._in_use, self._spare = [], {}, 1

    async def run(self, until_s):
        async with asyncio.TaskGroup() as group:

            async def burst():
                key = self._key_with(self.rng.choice(self._mixes))
                for _ in range(self.rng.choice([1, 2, 3])):
                    group.create_task(self._ask_soon(key))

            group.create_task(self.repeat(burst, until_s, self.rng.choice([0.1, 0.3])))
            # A lower n_val may leave the only copy of a write on the machine that loses data.
            if not self.plan.has_losses and self.rng.random() < 0.4:
                group.create_task(self.repeat(self._resize, until_s, 6.0))

    def _key_with(self, mix):
        key = self._in_use.get(mix)
        if not key or key.is_used_up or len(key.history) >= CALLS_MAX:
            self.keys.append(name := Key(*self._bucket, b"c%d_" % len(self.keys)))
            ttls_s, note = self.plan.commands.ttls_s, self._note_reply
            key = ConsistentKey(self.world, self._ports, name, mix, ttls_s, self._flushes, note)
            self._judged.append(key)
            self._in_use[mix] = key
        return key

    async def _ask_soon(self, key):
        await asyncio.sleep(self.rng.choice([0.0, 10 ** self.rng.uniform(-3, -1)]))
        if not key.is_used_up:
            await key.ask(self.rng.choice(self.world.names))

    async def _resize(self):
        changes = {"n_val": self.rng.randint(1, min(5, len(self.world.names)))}
        refused = await self.try_at(
            lambda api: api.buckets.change_properties(self._bucket, changes)
        )
        self.counts["consistent n_val changed"] += refused == {}

    def _note_reply(self, one, began_s, failure):
        n_vals = [
            node.properties.properties_of(self._bucket).n_val for node in self.world.running_nodes()
        ]
        if min(n_vals, default=3) < 3:  # all primaries make the majority
            self._spare = 0
        if self.world.service.disks_keep_up and one.verb not in ("flush", "restore"):
            kind = f"consistent {'read' if one.verb == 'get' else 'write'}"
            self.world.service.note(kind, one.node, began_s, failure, spare=self._spare)

    async def judge(self):
        for key in self._judged:
            await key.read_at_last()
        for key in self._judged:
            key.judge(self.plan.commands.error_s)
            self.violations += key.violations
            self.counts += key.counts
            key.counts.clear()

    judge_collected = judge
