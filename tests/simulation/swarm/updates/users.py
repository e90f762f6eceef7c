"""The application: sequential users of one key each, whose requests are recorded.

A value is a JSON list of the numbers of the writes that it reflects. A put starts a new list, and
an update appends to the list that it has read. The last number is therefore the value's writer.
"""

import asyncio
import json
from collections import Counter
from contextlib import asynccontextmanager
from functools import reduce
from operator import or_

from dynamo import JSON, Conflict, DynamoError
from dynamo.core.values import Value
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.late.keys import send
from tests.simulation.swarm.updates.history import SHORT_TTL_S, Request, attributes_of_put

BUCKET = "updates"

MIXES = (
    "update",
    "update update abandoned_update read",
    "update update put",
    "update update delete",
    "update update put delete read",
    "update update delete_if_match",
    "update touch",
    "update update touch put",
    "update update update touch touch expiring_put",
    "update update abandoned_put",
    "update update abandoned_delete",
    "put delete abandoned_put abandoned_delete",
    "merging_update merging_update read",
    "merging_update touch",
    "merging_update merging_update put delete",
    "merging_update merging_update abandoned_put abandoned_delete",
    "merging_update merging_update touch expiring_put",
    "merging_update update",
    "merging_update update put delete touch read",
)
"""The steps that the users of one key draw from. They are methods of `User`."""

SEQUENCES = (
    "update, update, update",
    "update, put, merging_update",
    "update, delete, merging_update",
    "update, touch, update",
    "delete_if_match, update",
    "put, update, update",
    "delete, update",
    "touch, update, update",
    "abandoned_put, update",
    "abandoned_delete, put, update",
)
"""The fault interrupts the first step, and another user takes the others in order."""

CONSISTENT_MIXES = ("update touch", "update merging_update abandoned_update touch delete")
"""The mixes for the keys of a consistent bucket, where a plain put can only create a key."""

TIMEOUT_S = 3.0
PATIENCE_S = (0.003, 0.01, 0.03, 0.1, 0.5)
STOPPED_NODE_SHARE = 0.2
"""This fraction of the requests may go to a node that is down or paused."""


def merge(siblings):
    """The union of the lists. A number that is repeated within one of them stays repeated."""
    return sorted(reduce(or_, map(Counter, siblings)).elements())


class User:
    """Each step of a mix is a public method."""

    def __init__(self, workload, key, rng):
        self._workload = workload
        self._key = key
        self._rng = rng

    async def update(self):
        await self._update("update")

    async def abandoned_update(self):
        await self._update("update", patience_s=self._rng.choice(PATIENCE_S))

    async def merging_update(self):
        await self._update("merging_update", resolve=merge)

    async def put(self, patience_s=None, ttl_s=None):
        async with self._request("put", patience_s) as (request, bucket):
            request.ttl_s = ttl_s or self._key.new_ttl_s(self._rng)
            body = json.dumps([request.number]).encode()
            value = Value(
                body=body, content_type="application/json", **attributes_of_put(request.number)
            )
            await bucket.put(self._key.name, value, ttl_s=request.ttl_s, **self._limit(request))

    async def expiring_put(self):
        await self.put(ttl_s=SHORT_TTL_S)

    async def delete(self, patience_s=None):
        async with self._request("delete", patience_s) as (request, bucket):
            await bucket.delete(self._key.name, **self._limit(request))

    async def abandoned_put(self):
        await self._abandon("put", self.put)

    async def abandoned_delete(self):
        await self._abandon("delete", self.delete)

    async def delete_if_match(self):
        found = await self.read()
        if found and len(found.siblings) == 1:
            async with self._request("delete_if_match") as (request, bucket):
                request.inputs.append(found.value)
                await bucket.delete(self._key.name, if_match=found, timeout_s=TIMEOUT_S)

    async def touch(self):
        async with self._request("touch") as (request, bucket):
            request.ttl_s = self._key.new_ttl_s(self._rng)
            if not await bucket.touch(self._key.name, ttl_s=request.ttl_s, timeout_s=TIMEOUT_S):
                request.how += " of a missing key"
                request.outcome = Outcome.FAILED

    async def read(self):
        """Returns None if the read has failed."""
        async with self._request("read") as (request, bucket):
            found = await bucket.get(self._key.name, timeout_s=TIMEOUT_S)
            request.inputs += found.values
            request.has_conflict = found.exists and len(found.siblings) > 1
            return found
        return None

    async def _update(self, step, *, resolve=None, patience_s=None):
        async with self._request(step, patience_s, resolve) as (request, bucket):

            def append(numbers):
                request.inputs.append(numbers or [])
                return [*(numbers or []), request.number]

            options = {"timeout_s": TIMEOUT_S, "retry_s": 2 * TIMEOUT_S}
            if await bucket.update(self._key.name, append, **options) is None:
                request.how += " of an expired value"
                request.outcome = Outcome.FAILED

    async def _abandon(self, step, with_python_client):
        """Other HTTP clients send no deadline, and close their connection without a reset."""
        patience_s = self._rng.choice(PATIENCE_S)
        if self._rng.random() < 0.5:
            await with_python_client(patience_s)
            return
        async with self._request(step, patience_s) as (request, _):
            request.how += " plain HTTP"
            request.nodes = request.nodes[:1]
            request.has_attributes = False
            path = f"/buckets/{BUCKET}/keys/{self._key.name}"
            body = json.dumps([request.number]).encode() if step == "put" else b""
            headers = {"Content-Type": "application/json"}
            response = await send(request.nodes[0], step.upper(), path, headers, body)
            if response.status not in (204, 404):
                request.error = f"status {response.status}"

    def _limit(self, request):
        """An impatient user either sets a short timeout, or cancels the call."""
        if request.patience_s and self._rng.random() < 0.5:
            request.how += " as timeout"
            return {"timeout_s": request.patience_s * 0.99}
        return {"timeout_s": TIMEOUT_S}

    @asynccontextmanager
    async def _request(self, step, patience_s=None, resolve=None):
        """Record the request that the block sends, and suppress its failure."""
        site = self._workload.site
        stopped = set(site.world.names) - set(site.entry_nodes)
        avoided = set() if self._rng.random() < STOPPED_NODE_SHARE else stopped
        client, nodes = self._rng.choice(
            [entry for entry in self._workload.python_clients if not avoided.issuperset(entry[1])]
        )
        bucket = client.bucket(
            BUCKET, bucket_type=self._key.bucket_type, codec=JSON, resolve=resolve
        )
        request = Request(
            step=step,
            number=self._workload.new_number(),
            nodes=nodes,
            began_s=site.now_s(),
            patience_s=patience_s,
            how=f" patience {patience_s}" if patience_s else "",
        )
        self._key.requests.append(request)
        site.world.trace.note_readable_event(f"{step} {request.number} of {self._key.name} begins")
        try:
            async with asyncio.timeout(patience_s):
                yield request, bucket
        except DynamoError as error:
            request.error = f"{error!r:.200}"
            request.has_conflict = isinstance(error, Conflict)
            request.outcome = Outcome.FAILED if error.definite else Outcome.UNKNOWN
        except (OSError, asyncio.IncompleteReadError) as error:
            request.error = f"{error!r:.200}"
        else:
            if request.outcome is Outcome.UNKNOWN and not request.error:
                request.outcome = Outcome.ACKNOWLEDGED
        request.ended_s = site.now_s()
        site.world.trace.note_readable_event(f"{step} {request.number}: {request.outcome.value}")
