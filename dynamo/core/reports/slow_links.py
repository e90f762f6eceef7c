"""The report of a link whose speed limits repair."""

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import Whole


class SlowLink(Struct, frozen=True, kw_only=True):
    """A link to a peer that this node's transfers have filled within the last five minutes.

    Attributes:
        bytes_per_s: The recent speed of this node's transfers to and from the peer. Other nodes
            that share the same bottleneck report their own shares.
        is_full: Whether transfers are filling the link now.
        left_bytes: The remaining size of the hints for the peer and of the running transfers. It
            excludes the keys that anti-entropy, a rebuild or a rebalance has yet to send.
        left_s: The estimated time for `left_bytes`. Null if nothing is known to be left, or if
            delivery has stalled.
    """

    peer: NodeId
    bytes_per_s: Whole = 0
    is_full: bool = False
    left_bytes: Whole = 0
    left_s: Whole | None = None

    @property
    def is_busy(self) -> bool:
        """Whether repair is waiting for this link."""
        return self.is_full or self.left_bytes > 0
