"""Fetches the keys of a partition that this node lacks from a peer, for moves and rebuilds.

If the roots of the hash trees are equal, one message is enough. Otherwise the other node lists its
keys with their digests (`partition_inventory.py`), and those that differ are fetched. It lists the
keys of all buckets, so the result does not depend on which `n_val` it knows.

The list is in the order of hashes, so its first page is a random sample. If this node lacks most of
the sample's keys in some range of storage keys, it streams that range (`range_streamer.py`) and
then starts the list again.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import compress

from dynamo.core.ids import NodeId
from dynamo.errors import NotReady, ProtocolError
from dynamo.node.calls import Send, await_commit, call, in_background
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.copy_budget import PARTITIONS_AT_ONCE, CopyBudget
from dynamo.node.streaming.partition_inventory import (
    PAGE_KEYS_MAX,
    durable_digests,
    partition_root_digest,
)
from dynamo.node.streaming.primaries import is_primary_per_key
from dynamo.node.streaming.range_streamer import RangeStreamer, range_to_stream
from dynamo.node.streaming.state_puller import StatePuller
from dynamo.rpc.messages.anti_entropy import ListPartition, PartitionPage
from dynamo.storage.ranges import StorageKeyRange, range_with_prefix
from dynamo.storage.records import partition_prefix

FetchPromises = Callable[[NodeId, Sequence[int]], Awaitable[None]]
"""Fetches and adopts a node's Paxos promises for partitions, before their keys are copied."""


@dataclass(slots=True)
class CopyCursor:
    """The progress of copying one partition from one source.

    Attributes:
        is_sampled: the first page of keys has been used to decide which range to stream.
        to_stream: the range of storage keys that is still to be streamed.
        after: the storage key after which the comparison resumes; b"" at the start.
        is_compared: the source's list of keys has been compared to its end.
    """

    is_sampled: bool = False
    to_stream: StorageKeyRange | None = None
    after: bytes = b""
    is_compared: bool = False


class PartitionCopier:
    """Copies a partition page by page."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        send: Send,
        puller: StatePuller,
        streaming: RangeStreamer,
        budget: CopyBudget,
        fetch_promises: FetchPromises,
    ) -> None:
        self._view = view
        self._trees = stores.trees
        self._objects = stores.objects
        self.pipeline = puller.pipeline
        self._puller = puller
        self._streamer = streaming
        self._budget = budget
        self._fetch_promises = fetch_promises
        self._send = in_background(send)
        self._call_timeout_s = ctx.config.replica_timeout_s

    def partitions_at_once(self, sources: Iterable[NodeId]) -> int:
        """How many partitions to copy concurrently from these nodes.

        The puller limits the bytes of their pages, whose sizes are not known yet.
        """
        counts = (self.pipeline.steps(source, PARTITIONS_AT_ONCE) for source in sources)
        return max(counts, default=PARTITIONS_AT_ONCE)

    async def copy(
        self,
        partition: int,
        source: NodeId,
        cursor: CopyCursor,
        is_wanted: Callable[[], bool],
        on_keys: Callable[[int], None],
    ) -> bool:
        """Copy a partition from one source. Returns whether the copy is complete.

        Args:
            partition: the partition to copy.
            source: the node to copy from.
            cursor: the progress of earlier calls.
            is_wanted: called before each page; the copy stops if it returns False.
            on_keys: called with the number of keys fetched for each page.

        Raises:
            DynamoError: the source or the disk failed; the next call resumes at the same page.
        """
        while not cursor.is_compared:
            if not is_wanted():
                return False
            on_keys(await self._copy_page(partition, source, cursor))
        # Adopt the source's Paxos promises too. They include the lowest stamp that it accepts (its
        # *floor*), which still rejects old writes of keys whose tombstones it has purged.
        await self._fetch_promises(source, [partition])
        return True

    async def _copy_page(self, partition: int, source: NodeId, cursor: CopyCursor) -> int:
        # Do not stream large pages to a nearly full disk: if the commit failed, the hash tree entry
        # of every key in the page would have to be rechecked.
        if not self._objects.has_free_space:
            cursor.is_sampled = True
            cursor.to_stream = None
        if cursor.to_stream is not None:
            fetched, cursor.to_stream = await self._streamer.fetch_page(source, cursor.to_stream)
            return fetched
        page = await self._listed(partition, source, cursor.after)
        await self._budget.charge_page_and_pause(
            partition, len(page.keys) / PAGE_KEYS_MAX, page.pause_ms
        )
        if page.keys and not cursor.is_sampled:
            cursor.to_stream = await self._objects.steps.run(self._to_stream, partition, page)
        cursor.is_sampled = True
        if cursor.to_stream is not None:
            return 0
        lacking = list(compress(page.keys, await self._objects.steps.run(self._are_lacking, page)))
        fetched = await self._puller.pull(source, lacking, self._budget.transfer_kind_of(partition))
        cursor.after = page.last
        cursor.is_compared = not page.last
        return fetched

    def _to_stream(self, partition: int, sample: PartitionPage) -> StorageKeyRange | None:
        if not self._objects.storage_keys(partition, b"", 1):
            return range_with_prefix(partition_prefix(partition))
        return range_to_stream(partition, zip(sample.keys, self._are_lacking(sample), strict=True))

    async def _listed(self, partition: int, source: NodeId, after: bytes) -> PartitionPage:
        trees = self._trees.trees_of(partition)
        # A root of 0 makes the source list all its keys.
        root = partition_root_digest(self._trees, partition) if trees else 0
        request = ListPartition(partition, root, after, self._view.ring.epoch)
        page = await call(self._send, source, request, self._call_timeout_s)
        if len(page.keys) != len(page.digests):
            raise ProtocolError("invalid reply: expected a page of keys with one digest per key")
        if page.last and page.last <= after:
            raise ProtocolError("key page does not continue from the previous page")
        if trees and not after and not page.keys:
            # The root hashes are equal, but ours includes uncommitted writes. Wait for their
            # commit. If it fails, the hash trees are unloaded, and the comparison is repeated.
            await await_commit(self._trees.call_when_durable)
            if self._trees.trees_of(partition) is not trees:
                raise NotReady("hash trees are still loading")
        return page

    def _are_lacking(self, page: PartitionPage) -> list[bool]:
        ours = durable_digests(self._trees, self._objects, page.keys)
        rows = zip(
            page.keys, is_primary_per_key(self._view, page.keys), ours, page.digests, strict=True
        )
        return [
            is_held_here and digest != theirs and not self._objects.is_flushed(key)
            for key, is_held_here, digest, theirs in rows
        ]
