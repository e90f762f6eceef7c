"""Frees the chunks of members that a concurrent version of their large collection has removed.

After a DEL and a concurrent SADD, clients see one member, but a sibling still has all the others.
Their chunks are freed only when the merge of the siblings is stored. A background job stores it,
because clients might never write the key again.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.datatypes.join import decoded_siblings_of
from dynamo.core.datatypes.operations import Update
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Bucket, decode_key
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates.coordinator import DataTypeCoordinator

JOIN_S_MAX: Final = 900.0
"""Time limit for merging a key's siblings. It is enough for ten million members and a delete."""

WAITING_MAX: Final = 1000


class CollectionSiblingMerger(Part):
    """Merges the siblings of large collections that the scrubber reports, and stores the result."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, coordinator: DataTypeCoordinator
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._coordinator = coordinator
        self._waiting: asyncio.Queue[bytes] = asyncio.Queue(WAITING_MAX)

    def jobs(self) -> Mapping[str, Job]:
        return {"emptied collections": self._free_next}

    async def queue_if_needed(self, key: bytes, state: bytes | None) -> None:
        """Queue a key that the scrubber has reached, if it is a large collection with siblings."""
        if state and root_chunk_ids_in_encoded(state):
            with suppress(DynamoError, asyncio.QueueFull):  # the next scan tries again
                values = decoded_siblings_of(decode_siblings(state))
                if len(values) > 1 and all(value.datatype_state for value in values):
                    self._waiting.put_nowait(key)

    async def _free_next(self) -> None:
        ctx = self._ctx
        key = decode_key(await self._waiting.get())
        await ctx.pacer.admit()
        with suppress(DynamoError):
            if (properties := self._view.properties.properties_of(Bucket(*key[:2]))) is None:
                return
            read = properties.read_quorum()
            write = properties.write_quorum()
            (request := self._coordinator.get(key, read, RequestScope(JOIN_S_MAX))).queries = ()
            request.counts_in_metrics = False
            await request
            if request.query_results is not None:
                # Any update stores the merge of the siblings. Use one without operations, which
                # removes no concurrent write.
                timeout_s = ctx.config.request_timeout_s
                update = self._coordinator.update(
                    key, Update(()), read, write, RequestScope(timeout_s)
                )
                update.counts_in_metrics = False
                await update
