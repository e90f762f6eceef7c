"""Clients that fill all disks after the other troubles, and then free them again.

    indefinite  a write that all nodes have refused for lack of space is reported as definite
    failed      no node holds a write that was reported so
    outdated    soon after requests work again, the verdict blames neither them nor the disks

This comes last, since a full disk evicts keys that other clients expect to find.
"""

import asyncio

from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Update
from dynamo.core.ids import Key
from dynamo.core.reports.node_health import CURRENT_S
from dynamo.core.values import Value
from dynamo.errors import DynamoError, OutOfSpace
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.copies import holders
from tests.simulation.swarm.features.clients import FeatureClients

BODY = bytes(range(256))
PAST = {"Requests failed", "Disk writes are failing", "Hints were rejected"}


class RefusalClients(FeatureClients):
    """One client, which writes an object and a Redis set through each node."""

    share = 0.1
    excused = frozenset({"failed to store a write", "a fact could not be written down"})

    async def run(self, until_s):
        """Nothing: amid other faults, an outcome may rightly be unknown."""

    async def judge(self):
        if not self.plan.options.settings.tombstone_collection:
            await self.judge_collected()

    async def judge_collected(self):
        world = self.world
        disks = [world.machines[name].disk for name in world.names]
        for disk in disks:
            disk.full = True
        for name in world.names:
            await self._write(name, Key(b"default", b"refused", name.encode()))
            await self._write(name, Key(b"redis", b"12", name.encode()))
        for disk in disks:
            disk.full = False
        await asyncio.sleep(CURRENT_S + 2)
        verdict = (await world.call(world.names[0], lambda node: node.reports.health())).verdict
        for finding in (verdict, *verdict.also):
            if finding.meaning in PAST:
                self.broken("outdated", "*", f"the verdict still says: {finding.sentence}")

    async def _write(self, node, key):
        def write(api):
            if key.bucket_type == b"redis":
                return api.datatypes.update(key, Update((Add(Kind.SET, (BODY,)),)), NO_OPTIONS, 30)
            return api.objects.put(key, Value(body=BODY), None, NO_OPTIONS, RequestScope(30))

        world, began_s = self.world, self.world.loop.time()
        try:
            await world.ask(node, write)
        except DynamoError as error:
            self.counts["writes refused by full disks"] += 1
            # Unrounded, a write that ends at its timeout can seem to have ended just before.
            took_s = round(world.loop.time() - began_s, 9)
            has_all_answers = took_s < self.plan.options.settings.replica_timeout_s
            is_held = holders(world, key)
            if error.definite and is_held:
                self.broken("failed", str(key), f"{error!r} is definite, but {is_held} hold it")
            if (
                isinstance(error, OutOfSpace)
                and has_all_answers
                and not (error.definite or is_held)
            ):
                self.broken("indefinite", str(key), f"nobody has it, but {error!r} is not definite")
