"""Clients that operate on keys whose values they have never read.

    absent     an existing key is never reported as absent, unless the response indicates that no
               primary was reached
    hidden     a write that is conditional on the key being absent does not hide a value
    foreign    a write, delete or removal with another key's context is rejected

Each key's initial value is written to all primaries before the faults begin, and must survive.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace

from chaos.simulation.process import ProcessDied
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Remove, Update
from dynamo.core.encoding.codec import decode_context
from dynamo.core.ids import Bucket, Key
from dynamo.core.queries.query import Completeness
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import ONLY_CREATES
from dynamo.errors import DynamoError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.swarm.features.clients import FeatureClients

ANY_NODE = {"r": 1, "w": 1, "dw": 1}
TYPES = {
    "unseen_siblings": ANY_NODE,
    "unseen_newest": {**ANY_NODE, "allow_mult": False},
    "unseen_sets": {**ANY_NODE, "datatype": "set"},
}
SIBLINGS, NEWEST, SETS = (Bucket(name.encode(), b"b") for name in TYPES)
NAMES = [b"k%d" % number for number in range(8)]
FIRST = b"first"
USUAL = NO_OPTIONS, RequestScope(3.0)


class UnseenClients(FeatureClients):
    """Two clients, each of which takes any of the `steps` at any node."""

    share = 0.15
    excused = frozenset({"key listing failed"})

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self.keys = [Key(*bucket, name) for bucket in (SIBLINGS, NEWEST, SETS) for name in NAMES]
        self.steps = self._get, self._touch, self._add, self._list, self._create, self._misuse
        self._contexts = {}

    @classmethod
    def adapt(cls, plan, rng):
        cluster = plan.options.cluster
        types = {name: {**given, "n_val": plan.n} for name, given in TYPES.items()}
        cluster = replace(cluster, bucket_types={**cluster.bucket_types, **types})
        return replace(plan, options=replace(plan.options, cluster=cluster))

    async def prepare(self):
        async def fill(api):
            everywhere = RequestOptions(pw="all"), RequestScope(30.0)
            for key in self.keys[len(self._contexts) :]:
                if key[:2] == SETS:
                    await api.datatypes.apply_operations(
                        key, Update((Add(Kind.SET, (FIRST,)),)), *everywhere
                    )
                else:
                    await api.objects.put(key, Value(body=FIRST), None, *everywhere)
                self._contexts[key] = decode_context((await api.objects.get(key, *USUAL)).context)

        async with asyncio.timeout(300):
            while len(self._contexts) < len(self.keys):
                with suppress(DynamoError):  # in a slow world, one of all replicas is often late
                    await self.world.ask(self.world.names[0], fill)
                await asyncio.sleep(0.1)

    async def run(self, until_s):
        def any_step():
            return self.take(*map(self.rng.choice, (self.steps, self.world.names, NAMES)))

        await asyncio.gather(*(self.repeat(any_step, until_s, 0.4) for _ in range(2)))

    async def take(self, step, node, name):
        """One step at a node. A failure breaks no rule."""
        self.world.trace.note_readable_event(f"{step.__name__} {name} at {node}")
        with suppress(DynamoError, ProcessDied, TimeoutError):
            if node in self.world.machines and self.world.machines[node].is_serving:
                await asyncio.wait_for(self.world.ask(node, lambda api: step(api, name)), 10)

    def _check_presence(self, what, name, is_there, is_from_stand_ins):
        if not is_there:
            self.counts["keys missed by stand-ins"] += 1
            if not is_from_stand_ins:
                self.broken("absent", name.decode(), f"{what} misses it, and does not say why")

    async def _get(self, api, name):
        view = await api.objects.get(Key(*NEWEST, name), *USUAL)
        self._check_presence("a read", name, view.exists, view.is_from_stand_ins)

    async def _touch(self, api, name):
        touched = await api.objects.touch(
            Key(*NEWEST, name), RequestOptions(ttl_s=0), RequestScope(3.0)
        )
        self._check_presence(
            "a touch", name, touched.was_there, touched.replication.is_from_stand_ins
        )

    async def _add(self, api, name):
        update = Update((Add(Kind.SET, (b"more",)),))
        view = await api.datatypes.apply_operations(
            Key(*SETS, name), update, *USUAL, return_content=True
        )
        self._check_presence(
            "an update",
            name,
            FIRST in view.content.root.children,
            view.replication.is_from_stand_ins,
        )

    async def _list(self, api, name):
        completeness = Completeness()
        if name == NAMES[0]:
            count = await api.buckets.count_keys(NEWEST, 3.0, completeness)
            self._check_presence("a count", b"*", count == len(NAMES), completeness.is_partial)
        elif name == NAMES[1]:
            pages = [
                page async for page in api.buckets.list_keys(NEWEST, 3.0, completeness=completeness)
            ]
            self._check_presence(
                "a list", b"*", sum(map(len, pages)) == len(NAMES), completeness.is_partial
            )

    async def _create(self, api, name):
        key = Key(*NEWEST, name)
        sloppy = RequestOptions(sloppy_condition=True)  # a strict one never asks stand-ins
        await api.objects.require_condition(key, ONLY_CREATES, sloppy, USUAL[1])
        await api.objects.put(key, Value(body=b"new", modified_at_ms=api.wall_ms()), None, *USUAL)

    async def _misuse(self, api, name):
        key = Key(*self.rng.choice((SIBLINGS, SIBLINGS, SETS)), name)
        context = self._contexts[self.rng.choice([one for one in self.keys if one != key])]
        self.counts["foreign contexts sent"] += 1
        if self.rng.random() < 0.3:
            await api.objects.delete(key, context, *USUAL)
        elif key[:2] == SETS:
            await api.datatypes.apply_operations(
                key, Update((Remove(Kind.SET, (FIRST,)),), context), *USUAL
            )
        else:
            await api.objects.put(key, Value(body=b"copy"), context, *USUAL)
        self.broken("foreign", name.decode(), "a write with another key's context succeeds")

    async def judge(self):
        async def read_all(api):
            for key in self.keys:
                view = await api.objects.get(key, NO_OPTIONS, RequestScope(30.0))
                bodies = [value.body for _, value in view.values]
                if FIRST not in (view.content.root.children if view.content else bodies):
                    rule = "hidden" if key[:2] == NEWEST else "foreign"
                    self.broken(rule, str(key), "its first value is gone")

        await self.world.ask(self.world.names[0], read_all)
