"""Messages with which reads (`node/repair/awaited_hints.py`) and listings wait for hints."""

from dynamo.core.ids import NodeId
from dynamo.rpc.messages.base import (
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)


@reply(192)
class AnnouncementReceived(Reply):
    """The reply to `AnnounceHints`.

    Attributes:
        lacks_filter: the receiver has restarted or let the announcement lapse, and needs it again.
        is_disabled: the receiver's repair switches keep it from asking for hints.
        reaches_sender: the receiver considers the sender reachable, and would otherwise not ask it.
    """

    lacks_filter: bool
    is_disabled: bool = False
    reaches_sender: bool = True


@request(190, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class AnnounceHints(Request[AnnouncementReceived]):
    """Tells a replica for which keys the sender holds hints (`core/hints/`).

    Attributes:
        key_filter: replaces the previous announcement, and is b"" if no hint is left. None renews
            the previous announcement.
        positions: the keys of the hints that were stored since the previous announcement.
    """

    key_filter: bytes | None
    positions: Items[int]


@reply(193)
class HintsDelivered(Reply):
    """The reply to `DeliverHints`. Other keys had no hint.

    Attributes:
        delivered: the positions of the keys whose hints the requester has now stored.
        pending: the positions of the keys whose hints could not be delivered in time.
        blocked: the positions of the keys whose hints were rejected, or must also go to a node that
            is unreachable. Asking again at once would not help.
    """

    delivered: Items[int]
    pending: Items[int]
    blocked: Items[int]


@request(191, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class DeliverHints(Request[HintsDelivered]):
    """Asks a holder to deliver the sender's hints of these keys now, by ordinary handoff."""

    keys: Items[bytes]


@reply(291)
class HintsFound(Reply):
    """The reply to `FindHints`.

    Attributes:
        targets: the nodes for which the sender may hold such hints.
        idle_ms: for at least this long, no node has left `targets`.
    """

    targets: Items[NodeId]
    idle_ms: int


@request(290, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class FindHints(Request[HintsFound]):
    """Asks for which nodes the peer holds hints of a bucket, on behalf of a listing.

    Attributes:
        prefix: an encoded bucket, or the prefix of a bucket type.
        wait_ms: if positive, the peer first waits this long for handoff, and disregards the hints
            that it stores meanwhile.
    """

    prefix: bytes
    wait_ms: int
