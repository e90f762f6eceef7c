"""Fetches what another node holds of a partition and this one lacks, for moves and refills.

Equal roots of the hash trees settle that with one message. Otherwise the other node lists its keys
with their digests (`partition_pages.py`). It lists those of all buckets, so the result does not
depend on which `n_val` it has heard of.
"""

from dynamo.core.ids import NodeId
from dynamo.errors import NotReady, ProtocolError
from dynamo.node.calls import Send, call, committed
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.sync.partition_pages import PAGE_KEYS_MAX, root_of
from dynamo.node.sync.pulling import Pulling
from dynamo.rpc.messages.sync import ListPartition, PartitionPage
from dynamo.storage.objects import ObjectStore
from dynamo.storage.trees import Trees


class PartitionCopier:
    """Copies a partition page by page."""

    def __init__(
        self,
        view: ClusterView,
        trees: Trees,
        objects: ObjectStore,
        pulling: Pulling,
        send: Send,
        *,
        call_timeout_s: float,
    ) -> None:
        self._view = view
        self._trees = trees
        self._objects = objects
        self._pulling = pulling
        self._send = send
        self._call_timeout_s = call_timeout_s

    async def copy_page(self, partition: int, source: NodeId, after: bytes) -> tuple[int, bytes]:
        """Store what this node lacks of the page after a place; b"" is before the first.

        Returns:
            The number of keys fetched, and the place after which more follow; b"" at the end.

        Raises:
            DynamoError: the source or the disk failed.
        """
        page = await self._listed(partition, source, after)
        listed = zip(page.keys, page.digests, strict=True)
        lacking = [key for key, digest in listed if self._lacks(key, digest)]
        await self._pulling.pause(len(page.keys) / PAGE_KEYS_MAX, page.pause_ms)
        return await self._pulling.pull(source, lacking), page.last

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

    def _lacks(self, key: bytes, digest: int) -> bool:
        if self._trees.index.digest(key) == digest and not self._objects.is_lost(key):
            return False
        primaries = self._view.primaries(key)
        return self._view.me in primaries or not primaries
