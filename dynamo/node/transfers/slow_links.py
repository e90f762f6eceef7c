"""Knows which links to peers are slow or suspected to be, and how large a message on them may be.

A link is unlimited until a message on it has been late or lost while bulk data was moving. From
then on it is measured (`measured_link.py`), until it proves to be fast. A partition or a pause also
raises the suspicion, which costs a few round trips. Repair also measures links to distant peers.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Sequence

from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.node.part import Part
from dynamo.node.transfers.measured_link import MeasuredLink
from dynamo.node.transfers.staging import StagedTransfer, StagingArea


class SlowLinks(Part):
    """The measured links of a node. `node/peers/slow_link_sender.py` sends on them.

    Attributes:
        by_peer: the measured links. `rpc/peers.py` diverts the requests to these peers.
        staging: the memory of the transfers in pieces.
        writes_in_pieces: for each peer, the clients' writes that later messages can overtake.
        begin_measuring: measures the link to a peer, even if it has carried no bulk data.
        on_piece_fetched: called whenever a repair has fetched a piece of a large reply.
    """

    def __init__(self, staging: StagingArea) -> None:
        self.by_peer: dict[NodeId, MeasuredLink] = {}
        self.staging = staging
        self.writes_in_pieces = Counter[NodeId]()
        self.begin_measuring: Callable[[NodeId], None] = lambda _node: None
        self.on_piece_fetched: list[Callable[[], None]] = []
        self._arriving: dict[bytes, Hashable] = {}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "staged_bytes",
                "memory reserved by transfers that are under way in pieces",
                lambda: self.staging.reserved_bytes,
            )
        ]

    def link_to(self, node: NodeId) -> MeasuredLink | None:
        """The link to a peer, if it is still being measured."""
        link = self.by_peer.get(node)
        if link is not None and link.is_obsolete:
            del self.by_peer[node]
            return None
        return link

    def message_bytes(self, node: NodeId, bytes_max: int) -> int:
        """The size for a batch or page of repair traffic to or from a peer, up to `bytes_max`."""
        link = self.link_to(node) if self.by_peer else None
        return bytes_max if link is None else min(link.window.size_bytes, bytes_max)

    def is_slow(self, node: NodeId) -> bool:
        """Whether transfers have recently been able to fill the link to a peer."""
        link = self.link_to(node)
        return link is not None and link.is_slow

    # -- keys that are arriving ------------------------------------------------------------------

    def record_arrival(self, key: bytes, name: Hashable, transfer: StagedTransfer) -> None:
        """Record that the staged transfer with this name brings a key, until it is dropped.

        All replicas notice a missing key at the same time. This lets only one of them send it.
        """

        def forget() -> None:
            if self._arriving.get(key) == name:
                del self._arriving[key]

        self._arriving[key] = name
        transfer.key = key
        transfer.on_dropped = forget

    def is_arriving(self, key: bytes, *, unless_as: Hashable = None) -> bool:
        """Whether a transfer that has not stalled is bringing a key to this node."""
        name = self._arriving.get(key, unless_as)
        transfer = None if name == unless_as else self.staging.get(name)
        return transfer is not None and not self.staging.is_stalled(transfer)
