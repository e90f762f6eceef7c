"""Messages that keep transactions whole in a dump (`node/lock_tracker.py`)."""

from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.rpc.messages.base import EpochCheck, Items, Precondition, Reply, Request, reply, request


@reply(335)
class TrackedLocks(Reply):
    """What the peer has recorded for a dump.

    Attributes:
        is_complete: it has recorded every lock since the session began. Otherwise it has restarted
            or dropped the session, and the other fields are empty.
        keys: the oldest of the encoded keys that were locked after `confirmed`.
        sequence: the number with which to confirm them.
        flushed: the bucket, era and number of each generation that began during the session.
    """

    is_complete: bool
    keys: Items[bytes]
    sequence: int
    flushed: Items[tuple[bytes, int, int]]


@request(
    334,
    fence=EpochCheck.NONE,
    is_write=False,
    awaits=Precondition.NOTHING,
    level=LOCKED_WRITES_LEVEL,
)
class TrackLocks(Request[TrackedLocks]):
    """Collects the keys on which the peer has stored a transaction's lock.

    Attributes:
        prefix: with `is_first`, the encoded prefix of the keys to record.
        confirmed: the `sequence` of the last reply that the dump has received.
        holds: delay new transactions. Without it, an earlier hold of this session ends.
    """

    session: int
    prefix: bytes
    confirmed: int
    holds: bool
    is_first: bool
    is_last: bool


@reply(337)
class SlotsFound(Reply):
    """Whether the peer stores a slot for commit records."""

    exist: bool


@request(
    336,
    fence=EpochCheck.NONE,
    is_write=False,
    awaits=Precondition.NOTHING,
    level=LOCKED_WRITES_LEVEL,
)
class FindSlots(Request[SlotsFound]):
    """Asks whether the peer has taken part in the commit of any transaction."""
