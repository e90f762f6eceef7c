"""Keeps a node that lost its disk from counting in reads until it has its data back.

Such a node does not know what it held. If it and one other node acknowledged a write, a read that
asks it and a third node could miss the write, although R + W > N. So its answers do not count until
anti-entropy has compared it with every node that it may share keys with, and has copied what was
missing. The disk remembers that some are left, because a restart does not bring data back.

A node notices the loss when gossip brings a newer record of itself than its disk has, or when the
placement says that it held something with another disk.
"""

import contextlib
import logging
from typing import Final

from dynamo.core.ids import Bucket, NodeId, decode_key
from dynamo.errors import Overloaded, StorageError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.engine import Engine, Put, Table

log = logging.getLogger(__name__)

_META_KEY: Final = b"refill"

_ALL_OTHERS: Final = "?"
"""Stands for all other nodes, until this node has joined and knows them."""


class Refill:
    """The nodes that this one must still be compared with since it lost its disk."""

    def __init__(self, engine: Engine, view: ClusterView, *, has_anti_entropy: bool) -> None:
        """Load the state from the disk.

        Args:
            engine: the disk.
            view: the cluster.
            has_anti_entropy: anti-entropy is switched on. Without it no comparison would ever
                happen, so the node's answers count at once.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._engine = engine
        self._view = view
        self._has_anti_entropy = has_anti_entropy
        self._has_joined = False
        self._uncompared = set(
            (engine.get(Table.META, _META_KEY) or b"").decode("ascii", "replace").split()
        )
        view.on_placement.append(self._on_placement)

    def _on_placement(self) -> None:
        """Other nodes may hold what was lost by now."""
        if self._uncompared and self._has_joined:
            self._list_others()
            with contextlib.suppress(Overloaded):  # the list is made anew at a restart too
                self._save()

    @property
    def is_over(self) -> bool:
        """Whether this node has all its data."""
        if not self._has_anti_entropy:
            return True
        return not self._uncompared and self._view.ring.placement is not None

    @property
    def nodes_left(self) -> int:
        """Number of nodes left to compare with; 1 while they are not known."""
        return len(self._uncompared)

    def disk_was_lost(self) -> None:
        """The cluster has a newer record of this node than its disk."""
        if not self._has_anti_entropy:
            return
        self._uncompared = {_ALL_OTHERS}
        if self._has_joined:
            self._list_others()
        with contextlib.suppress(Overloaded):  # `joined` and `compared` save it again
            self._save()

    def joined(self) -> None:
        """This node has joined, so it knows the nodes that hold partitions.

        Raises:
            Overloaded: too many writes wait for the disk.
        """
        self._has_joined = True
        if self._uncompared:
            self._list_others()
            self._save()

    def compared(self, node: NodeId) -> None:
        """All keys shared with a node were compared, and missing data was copied."""
        if node not in self._uncompared:
            return
        self._uncompared.discard(node)
        self._uncompared -= {
            name for name in self._uncompared if self._view.is_removed(NodeId(name))
        }
        if not self._uncompared:
            log.info(
                "this node was compared with all others, and its answers count for reads again"
            )
        with contextlib.suppress(Overloaded):  # then the node is compared again after a restart
            self._save()

    def may_lack(self, key: bytes) -> bool:
        """Whether this node may have lost data of an encoded key."""
        if self.is_over:
            return False
        bucket_type, bucket, _ = decode_key(key)
        properties = self._view.properties.known(Bucket(bucket_type, bucket))
        if properties is None or _ALL_OTHERS in self._uncompared or not self._uncompared:
            return True
        primaries = self._view.preference_list(key, properties.n_val).primaries
        return not self._uncompared.isdisjoint(primaries)

    def _list_others(self) -> None:
        self._uncompared = {*map(str, self._view.partners())}
        log.warning(
            "the disk was lost: the answers of this node do not count for reads until it was"
            " compared with the others",
            extra={"others": " ".join(sorted(self._uncompared))},
        )

    def _save(self) -> None:
        named = " ".join(sorted(self._uncompared)).encode()
        self._engine.commit([Put(Table.META, _META_KEY, named)], _ignore)


def _ignore(error: StorageError | None) -> None:
    """The node itself handles a failed disk."""
