"""Lists this node's keys in a partition for the partition's new replicas (`new_replicas.py`)."""

from collections.abc import Sequence
from functools import partial, reduce
from operator import xor
from typing import Final

from dynamo.errors import BadRequest, NotReady, StorageError
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.copy_budget import CopyBudget
from dynamo.rpc.messages.anti_entropy import ListPartition, PartitionPage
from dynamo.storage.objects import ObjectStore
from dynamo.storage.trees import MerkleTrees

PAGE_KEYS_MAX: Final = 256
"""Keys per page. Listing or comparing them takes about 1 ms, and is one unit for the pacer."""


class PartitionInventory(Part):
    """Lists the keys of a partition with their digests."""

    def __init__(
        self, ctx: NodeContext, stores: Stores, budget: CopyBudget, *, page_bytes_max: int
    ) -> None:
        self._trees = stores.trees
        self._steps = stores.objects.steps
        self._budget = budget
        self._partitions = ctx.cluster.partitions
        self._page_bytes_max = page_bytes_max

    def handlers(self) -> Handlers:
        return {ListPartition: self._on_list}

    def _on_list(self, request: ListPartition, incoming: IncomingCall) -> None:
        """Reply with a page of a partition's keys and digests.

        The request has passed `EpochSynchroniser.check_request_epoch`, so this node already rejects
        writes that use the placement from before the rebalance.
        """
        if not 0 <= request.partition < self._partitions:
            raise BadRequest(f"partition {request.partition} does not exist")

        def respond(error: StorageError | None) -> None:
            if error is None:
                self._steps.run_and_respond(partial(self._page, request), incoming.respond)
            else:
                incoming.respond(error)

        if not self._trees.complete:
            raise NotReady("hash tree index is still being built")
        # List keys even if the hash trees are unloaded: on a full disk, each rejected write unloads
        # them again.
        is_loaded = self._trees.trees_of(request.partition) is not None
        if request.after:
            respond(None)
        elif is_loaded and partition_root_digest(self._trees, request.partition) == request.root:
            incoming.respond(PartitionPage([], [], b"", 0))
        else:
            # Wait for a commit first: writes accepted before the rebalance may be in the hash trees
            # but not yet in their index, from which the keys are listed.
            self._trees.call_when_durable(respond)

    def _page(self, request: ListPartition) -> PartitionPage:
        entries, more = self._trees.index.page(
            request.partition, request.after, PAGE_KEYS_MAX, self._page_bytes_max // 2
        )
        keys = []
        digests = []
        for _, key, digest in entries:
            if key is None or digest is None:
                self._trees.recheck_partitions([request.partition])
                raise NotReady(
                    f"hash tree index of partition {request.partition} is being repaired"
                )
            keys.append(key)
            digests.append(digest)
        pause_ms = self._budget.charge_and_get_pause_ms(
            request.partition, len(keys) / PAGE_KEYS_MAX
        )
        return PartitionPage(keys, digests, entries[-1].storage_key if more else b"", pause_ms)


def durable_digests(trees: MerkleTrees, objects: ObjectStore, keys: Sequence[bytes]) -> list[int]:
    """The digest of each key's durable copy; 0 if there is no readable one. Reads only the index.

    Raises:
        StorageError: the disk cannot be read.
    """
    indexed = zip(keys, trees.index.digests(keys), strict=True)
    return [0 if objects.is_lost(key) else digest for key, digest in indexed]


def partition_root_digest(trees: MerkleTrees, partition: int) -> int:
    """The digest of all keys in a partition, including writes that are not committed yet.

    Raises:
        NotReady: its trees are not loaded.
    """
    loaded = trees.trees_of(partition)
    if loaded is None:
        raise NotReady("hash trees are still loading")
    return reduce(xor, (tree.root for tree in loaded.values()), 0)
