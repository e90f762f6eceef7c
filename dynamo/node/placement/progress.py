"""What this node has done of the current move: with which nodes it was compared, and since when.

Anti-entropy does the copying: a comparison of two nodes goes over all partitions that they share,
those that move included, and copies what one of them lacks. Nothing of this is kept on disk. After
a restart the node is compared again, which takes one hash for each peer if nothing is missing.
"""

from collections.abc import Callable

from dynamo.core.ids import NodeId
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, answered_by
from dynamo.rpc.messages import ProgressMade, ReadProgress
from dynamo.storage.engine import Size


class OwnProgress(Part):
    """Remembers comparisons, and tells of them."""

    def __init__(
        self,
        view: ClusterView,
        held_ns: Callable[[], list[int]],
        swept: Callable[[], int],
        voter: Callable[[], bytes],
        size: Callable[[], Size],
        *,
        waits: bool,
    ) -> None:
        """Start without comparisons.

        Args:
            view: the cluster.
            held_ns: returns the numbers of replicas of the keys that this node holds.
            swept: returns the epoch in which this node last began to hand over all keys of which
                it is no replica, and did.
            voter: returns what identifies the memory of this node's votes.
            size: returns how much is on its disk, and how much more fits.
            waits: whether this node is only taken in if an operator says so.
        """
        self._view = view
        self._held_ns = held_ns
        self._swept = swept
        self._voter = voter
        self._size = size
        self._waits = waits
        self._compared: dict[NodeId, int] = {}

    def handlers(self) -> Handlers:
        return {ReadProgress: answered_by(lambda _: self.report())}

    def compared(self, node: NodeId, epoch: int) -> None:
        """This node was compared with another completely; both knew this epoch when it began."""
        self._compared[node] = max(epoch, self._compared.get(node, 0))

    def report(self) -> ProgressMade:
        """The answer to the node that steers the move."""
        ns = {*self._held_ns(), *self._view.properties.ns()}
        compared, size = sorted(self._compared), self._size()
        return ProgressMade(
            voter=self._voter(),
            epoch=self._view.ring.epoch,
            compared=[*compared],
            since=[self._compared[node] for node in compared],
            ns=sorted(ns),
            swept=self._swept(),
            facts=self._view.facts.hash,
            held_bytes=size.held_bytes,
            room_bytes=size.room_bytes,
            waits=self._waits,
        )
