"""Clients that restore another cluster's value into keys which were just filled and emptied.

skipped    the key is restored or named as a conflict: no delete here has seen that value
older      a newer dump of an object is not skipped after an older one was undeleted
"""

import asyncio

from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, PushElements, SetText, Update
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.updates import state_after_update
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import DumpOrigin, RestorePageRequest
from dynamo.node.requests.scope import RequestScope
from tests.simulation.swarm.features.clients import FeatureClients

DATABASE = 11
ELSEWHERE = DumpOrigin("elsewhere", 1)
STORIES = [
    (PushElements((b"old",)), "RPUSH {} new", "LPOP {}"),
    (Add(Kind.SET, (b"old",)), "SADD {} new", "SREM {} new"),
    (SetText(b"old"), "SET {} new", "DEL {}"),
]


class RestoreClients(FeatureClients):
    """Two clients, which use a new key for each story."""

    share = 0.1

    async def run(self, until_s):
        await asyncio.gather(
            self.repeat(self._restore_one, until_s, 1.0),
            self.repeat(self._restore_older_then_newer, until_s, 3.0),
        )

    async def _restore_older_then_newer(self):
        name = f"r{len(self.keys)}"
        self.keys.append(key := Key(b"default", b"restores", name.encode()))

        async def restore(day):
            value = encode_value(Value(body=b"day %d" % day, modified_at_ms=day))
            state = encode_siblings(Siblings({b"far away": (day, (value,))}))
            page = RestorePageRequest(ELSEWHERE, [encode_key(key)], [state], undelete=True)
            return await self.try_at(lambda api: api.installed[DumpService].restore_page(page))

        # The tombstone covers both dumps, and no replica has ever held the value of day 2.
        await self.try_at(
            lambda api: api.objects.delete(key, {b"far away": 2}, NO_OPTIONS, RequestScope(5.0))
        )
        await restore(1)
        for outcome in await restore(2) or ():
            self.counts[f"newer dumps {outcome}"] += 1
            if outcome not in ("restored", "conflict"):
                self.broken("older", name, f"the newer dump's value was reported as {outcome}")

    async def _restore_one(self):
        name = f"r{len(self.keys)}"
        self.keys.append(key := Key(b"redis", b"%d" % DATABASE, name.encode()))
        operation, *commands = self.rng.choice(STORIES)
        for command in commands:
            await self.send(None, f"SELECT {DATABASE}", command.format(name))
        moment = UpdateContext(1, 1, 0, 3, is_ordered=True)
        dumped = state_after_update(EMPTY, b"far away", 0, Update((operation,)), moment, 2**20)
        page = RestorePageRequest(ELSEWHERE, [encode_key(key)], [encode_siblings(dumped.state)])
        for outcome in (
            await self.try_at(lambda api: api.installed[DumpService].restore_page(page)) or ()
        ):
            self.counts[f"emptied keys {outcome}"] += 1
            if outcome not in ("restored", "conflict"):
                self.broken("skipped", name, f"a value that was never here counts as {outcome}")
