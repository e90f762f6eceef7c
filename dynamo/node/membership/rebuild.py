"""Excludes a node that lost its disk from read quorums until it is rebuilt (*rebuilt*).

Such a node does not know what it held. If it and one other node acknowledged a write, a read from
it and a third node could miss the write, even though R + W > N. Its replies therefore do not count
until it has copied its missing data from every node with which it may share keys
(`streaming/rebuilder.py`). The list of remaining nodes is stored on disk, because a restart does
not recover any data.

A node detects the loss when gossip delivers a newer version of its member record than the one on
its disk, or when the placement lists it with a different disk id.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import Final

from dynamo.core.ids import Bucket, NodeId, decode_key
from dynamo.core.quorums.quorum import N_MAX
from dynamo.errors import Overloaded, StorageError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.engine import Engine, PutRow
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

_META_KEY: Final = b"refill"

_ALL_OTHERS: Final = "?"
"""In the list of nodes to copy from, stands for all other nodes until this node knows them."""

_ANYWHERE: Final = "*"
"""In the stored list of nodes to copy from, means that every node is asked for every partition.

Nodes that used to be replicas may still have the data.
"""


class RebuildTracker:
    """Tracks the nodes that this one must still copy from (*sources*) after it lost its disk."""

    def __init__(
        self,
        engine: Engine,
        view: ClusterView,
        *,
        has_anti_entropy: bool,
        on_begin: Callable[[], None],
    ) -> None:
        """Load the state from the disk.

        Args:
            engine: the disk.
            view: the cluster.
            has_anti_entropy: anti-entropy is enabled. Without it the node is not rebuilt, and its
                replies count immediately.
            on_begin: called when a rebuild is about to begin, or to resume after a restart.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._on_begin = on_begin
        self._engine = engine
        self._view = view
        self._has_anti_entropy = has_anti_entropy
        self._has_joined = False
        self._has_warned = False
        stored = (engine.get(Table.META, _META_KEY) or b"").decode("ascii", "replace").split()
        self._sources_left = set(stored) - {_ANYWHERE}
        self._asks_all = _ANYWHERE in stored
        self._listed = asyncio.Event()
        view.on_placement.append(self._on_placement)

    def _on_placement(self) -> None:
        """Recompute the source nodes, because the lost data may have moved to other nodes."""
        if self._sources_left and self._has_joined:
            self._list_sources()
            with contextlib.suppress(Overloaded):  # a restart also recomputes the list
                self._save()

    @property
    def has_all_data(self) -> bool:
        """Whether this node has all its data."""
        if not self._has_anti_entropy:
            return True
        return not self._sources_left and self._view.ring.placement is not None

    @property
    def source_count_left(self) -> int:
        """How many nodes this one must still copy lost data from; 1 while they are not known."""
        return len(self._sources_left)

    def begin_after_disk_loss(self) -> None:
        """Start a rebuild, because the cluster has seen this node with newer data than it has."""
        if not self._has_anti_entropy:
            if not self._has_warned:
                self._has_warned = True
                log.warning(
                    "data is missing, but this node is not rebuilt because anti_entropy is"
                    " disabled: reads can miss acknowledged writes until you enable the setting"
                    " and the replicas have converged"
                )
            return
        self._sources_left = {_ALL_OTHERS}
        self._on_begin()
        if self._has_joined:
            self._list_sources()
        with contextlib.suppress(Overloaded):  # `on_joined` and `record_source_done` save it again
            self._save()

    def begin_after_missed_move(self) -> None:
        """Rebuild from all nodes, because this node serves partitions that it never copied."""
        self._asks_all = True
        self.begin_after_disk_loss()

    def on_joined(self) -> None:
        """List the nodes that a pending rebuild must copy from, once this node knows its peers.

        Raises:
            Overloaded: too many writes wait for the disk.
        """
        self._has_joined = True
        if self._sources_left:
            self._on_begin()
            self._list_sources()
            self._save()

    async def wait_for_sources(self) -> list[NodeId]:
        """Wait until a rebuild has begun, and return the nodes that it must still copy from."""
        await self._listed.wait()
        if not self._sources_left:
            self._listed.clear()
        return sorted(map(NodeId, self._sources_left))

    def partitions_to_copy_from(self, source: NodeId) -> Sequence[int]:
        """The partitions to copy from a node."""
        view = self._view
        if view.is_removed(source):
            return ()
        if self._asks_all:
            return [p for p, nodes in enumerate(view.placement.replicas) if view.me in nodes]
        return view.ring.common_partitions(view.me, N_MAX).get(source, ())

    def record_source_done(self, node: NodeId) -> None:
        """Record that everything this node lacked has been copied from `node`."""
        if node not in self._sources_left:
            return
        self._sources_left.discard(node)
        if not self._sources_left:
            self._asks_all = False
            log.info("rebuild complete: this node counts towards read quorums again")
        with contextlib.suppress(Overloaded):  # if unsaved, a restart copies from `node` again
            self._save()

    def may_have_lost(self, key: bytes) -> bool:
        """Whether this node may have lost data of an encoded key."""
        if self.has_all_data:
            return False
        if self._asks_all:
            return True
        bucket_type, bucket, _ = decode_key(key)
        properties = self._view.properties.properties_even_if_inactive(Bucket(bucket_type, bucket))
        if properties is None or _ALL_OTHERS in self._sources_left or not self._sources_left:
            return True
        primaries = self._view.preference_list(key, properties.n_val).primaries
        return not self._sources_left.isdisjoint(primaries)

    def _list_sources(self) -> None:
        view = self._view
        self._sources_left = set(map(str, view.peers() if self._asks_all else view.co_replicas()))
        self._listed.set()
        log.warning(
            "data is missing: this node does not count towards read quorums until it has been"
            " compared with its peers",
            extra={"others": " ".join(sorted(self._sources_left))},
        )

    def _save(self) -> None:
        flag = [_ANYWHERE] if self._asks_all and self._sources_left else []
        named = " ".join([*flag, *sorted(self._sources_left)]).encode()
        self._engine.commit([PutRow(Table.META, _META_KEY, named)], _ignore)


def _ignore(error: StorageError | None) -> None:
    """Ignore the result of a commit. `Node` detects a failed disk independently."""
