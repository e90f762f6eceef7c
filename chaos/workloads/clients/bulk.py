"""Joins the requests that a lab client makes in one event loop iteration into bulk requests.

The client still makes one call for each key, so each is recorded and checked separately.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from dynamo.client.buckets import BucketClient
from dynamo.client.bulk.writes import Put
from dynamo.client.errors import BulkError
from dynamo.client.values import Context
from dynamo.core.values import Value
from dynamo.errors import DynamoError

_Send = Callable[..., Awaitable[Any]]


class BulkBucket:
    """Sends `get`, `put` and `delete` in bulk requests, each with the options of its first key."""

    def __init__(self, bucket: BucketClient, owner: asyncio.TaskGroup) -> None:
        self._bucket = bucket
        self._owner = owner
        self._open: dict[_Send, tuple[list[object], asyncio.Task[list[Any]]]] = {}

    async def get(self, key: str, **options: object) -> object:
        return await self._join(self._bucket.get_many, key, options)

    async def put(
        self,
        key: str,
        value: Value,
        *,
        context: Context | None,
        if_none_match: bool,
        **options: object,
    ) -> None:
        assert not if_none_match, "bulk writes do not support conditions"
        await self._join(self._bucket.put_many, Put(key, value, context), options)

    async def delete(self, key: str, *, context: Context, **options: object) -> None:
        await self._join(self._bucket.delete_many, (key, context), options)

    async def _join(self, send: _Send, item: object, options: dict[str, object]) -> object:
        if send not in self._open:
            self._open[send] = [], self._owner.create_task(self._send(send, options))
        items, results = self._open[send]
        position = len(items)
        items.append(item)
        if isinstance(result := (await results)[position], DynamoError):
            raise result
        return result

    async def _send(self, send: _Send, options: dict[str, object]) -> list[Any]:
        items, _ = self._open.pop(send)
        try:
            return await send(items, **options) or [None] * len(items)
        except BulkError as error:
            return error.results
        except DynamoError as error:  # raising it here would cancel the owner's task group
            return [error] * len(items)
