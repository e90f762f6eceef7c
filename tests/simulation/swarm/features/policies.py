"""Clients that write and end the same keys at once, while the bucket's conflict policy changes.

    revived      a key that reads as deleted under one policy does so under all
    uncollected  such a key is collected, with the values that its tombstone or expiry hides

Each key gets one round, so that no later write clears up what the round has left.
"""

import asyncio
from dataclasses import replace
from functools import partial

from chaos.simulation.world import until
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.encoding.codec import decode_context
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.calm import count_primaries, request_with_retries
from tests.simulation.support.copies import holders
from tests.simulation.swarm.features.clients import FeatureClients

BUCKET = Bucket(b"wavering", b"b")
POLICIES = [
    {"allow_mult": False, "last_write_wins": False},
    {"allow_mult": True, "last_write_wins": False},
    {"allow_mult": False, "last_write_wins": True},
]
TTL_S = 2.0
TIMEOUT_S = 3.0


class PolicyClients(FeatureClients):
    """One operator, and two clients that race for each key."""

    share = 0.1

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self._deleted = set()

    @classmethod
    def adapt(cls, plan, rng):
        given = {**POLICIES[0], "dvv_enabled": False, "n_val": plan.n}
        types = {**plan.options.cluster.bucket_types, BUCKET.bucket_type.decode(): given}
        cluster = replace(plan.options.cluster, bucket_types=types)
        return replace(plan, options=replace(plan.options, cluster=cluster))

    async def run(self, until_s):
        await asyncio.gather(
            self.repeat(self._race, until_s, 0.7), self.repeat(self._change, until_s, 4.0)
        )

    async def _change(self):
        policy = self.rng.choice(POLICIES)
        await self.try_at(lambda api: api.buckets.change_properties(BUCKET, policy))

    async def _race(self):
        self.keys.append(key := Key(*BUCKET, b"p%d" % len(self.keys)))

        async def put(api, options=NO_OPTIONS):
            value = Value(body=b"v", modified_at_ms=api.wall_ms())
            return await api.objects.put(
                key, value, None, options, RequestScope(TIMEOUT_S), return_object=True
            )

        if (first := await self.try_at(put)) is None:
            return
        context = decode_context(first.view.context)
        end = self.rng.choice(
            [
                lambda api: api.objects.delete(key, context, NO_OPTIONS, RequestScope(TIMEOUT_S)),
                lambda api: put(api, RequestOptions(ttl_s=TTL_S)),
            ]
        )
        await asyncio.gather(self.try_at(put), self.try_at(end))

    async def judge(self):
        await asyncio.sleep(TTL_S)
        for policy in POLICIES:
            await self._set_everywhere(policy)
            for key in self.keys:
                view = await request_with_retries(self.world, key, partial(self._read_all, key))
                if view is None:
                    self.broken("answers", key.key.decode(), "in the calm, it cannot be read")
                elif not view.exists:
                    self._deleted.add(key)
                elif key in self._deleted:
                    self.broken("revived", key.key.decode(), f"it is back with {policy}")
        self.counts["keys deleted under all policies"] += len(self._deleted)

    async def _read_all(self, key):
        node = self.rng.choice(self.world.names)
        options = RequestOptions(r=count_primaries(self.world, key))
        return await self.world.ask(
            node, lambda api: api.objects.get(key, options, RequestScope(30.0))
        )

    async def judge_collected(self):
        def left():
            return [key for key in sorted(self._deleted) if holders(self.world, key)]

        within_s = 120 + 20 * self.plan.options.cluster.stragglers_s_max
        try:
            await until(lambda: not left(), within_s=within_s, every_s=1)
        except TimeoutError:
            for key in left():
                self.broken("uncollected", key.key.decode(), "it reads as deleted, and is kept")

    async def _set_everywhere(self, policy):
        def is_known():
            known = (
                node.properties.properties_of(BUCKET).everything
                for node in self.world.running_nodes()
            )
            return all(policy.items() <= properties.items() for properties in known)

        await self.world.ask(
            self.world.names[0], lambda api: api.buckets.change_properties(BUCKET, policy)
        )
        await until(is_known, within_s=120, every_s=0.5)
