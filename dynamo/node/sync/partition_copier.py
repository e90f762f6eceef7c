"""Fetches what another node holds of a partition and this one lacks, for moves and refills.

Equal roots of the hash trees settle that with one message. Otherwise the other node lists its keys
with their digests (`partition_pages.py`), and those that differ are fetched. It lists the keys of
all buckets, so the result does not depend on which `n_val` it has heard of.

The list is in the order of hashes, so its first page is a random sample. If this node lacks most of
the sample's keys in some range of the disk, it streams that range (`streaming.py`) and then starts
the list again. Level 1 has no streams.
"""

from dataclasses import dataclass
from itertools import compress

from dynamo.core.ids import NodeId
from dynamo.errors import NotReady, ProtocolError
from dynamo.node.calls import Send, call, committed
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.sync.partition_pages import PAGE_KEYS_MAX, held_digests, root_of
from dynamo.node.sync.primaries import are_held_here
from dynamo.node.sync.pulling import Pulling
from dynamo.node.sync.streaming import Streaming, range_to_stream
from dynamo.rpc.messages.sync import ListPartition, PartitionPage, ReadRange
from dynamo.storage.objects import ObjectStore
from dynamo.storage.ranges import Range
from dynamo.storage.trees import Trees


@dataclass(slots=True)
class Cursor:
    """How far the copy of one partition from one source is.

    Attributes:
        is_sampled: it has been decided what to stream.
        to_stream: what is left of that.
        after: the place in the list after which the comparison goes on; b"" before the first.
        is_done: this node has all that the source held.
    """

    is_sampled: bool = False
    to_stream: Range | None = None
    after: bytes = b""
    is_done: bool = False


class PartitionCopier:
    """Copies a partition page by page."""

    def __init__(
        self,
        view: ClusterView,
        trees: Trees,
        objects: ObjectStore,
        pulling: Pulling,
        streaming: Streaming,
        send: Send,
        *,
        call_timeout_s: float,
    ) -> None:
        self._view = view
        self._trees = trees
        self._objects = objects
        self._pulling = pulling
        self._streaming = streaming
        self._send = send
        self._call_timeout_s = call_timeout_s

    async def copy_page(self, partition: int, source: NodeId, cursor: Cursor) -> int:
        """Store what this node lacks of the next page, and advance the cursor.

        Returns:
            The number of keys fetched.

        Raises:
            DynamoError: the source or the disk failed; the next call goes on with the same page.
        """
        if not self._objects.has_room:  # each key of a page that fails has to be checked
            cursor.is_sampled, cursor.to_stream = True, None
        if cursor.to_stream is not None:
            fetched, cursor.to_stream = await self._streaming.fetch_page(source, cursor.to_stream)
            return fetched
        page = await self._listed(partition, source, cursor.after)
        are_lacking = self._are_lacking(page)
        await self._pulling.pause(len(page.keys) / PAGE_KEYS_MAX, page.pause_ms)
        if not cursor.is_sampled and self._view.level >= ReadRange.level:
            cursor.to_stream = range_to_stream(partition, zip(page.keys, are_lacking, strict=True))
        cursor.is_sampled = True
        if cursor.to_stream is not None:
            return 0
        fetched = await self._pulling.pull(source, [*compress(page.keys, are_lacking)])
        cursor.after, cursor.is_done = page.last, not page.last
        return fetched

    async def _listed(self, partition: int, source: NodeId, after: bytes) -> PartitionPage:
        trees = self._trees.trees_of(partition)
        root = root_of(self._trees, partition) if trees else 0  # as if empty: all is listed
        request = ListPartition(partition, root, after, self._view.ring.epoch)
        page = await call(self._send, source, request, self._call_timeout_s)
        if len(page.keys) != len(page.digests):
            raise ProtocolError("not a page of keys")
        if page.last and page.last <= after:
            raise ProtocolError("a page does not continue the one before")
        if trees and not after and not page.keys:
            # The root counts changes that are not durable yet. If one fails, the trees are dropped.
            await committed(self._trees.barrier)
            if self._trees.trees_of(partition) is not trees:
                raise NotReady("the hash trees are being loaded")
        return page

    def _are_lacking(self, page: PartitionPage) -> list[bool]:
        ours = held_digests(self._trees, self._objects, page.keys)
        rows = zip(are_held_here(self._view, page.keys), ours, page.digests, strict=True)
        return [is_held_here and digest != theirs for is_held_here, digest, theirs in rows]
