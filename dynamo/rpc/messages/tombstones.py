"""Collecting tombstones (`node/tombstones/collector.py`)."""

from dynamo.rpc.messages.base import EpochCheck, Items, Precondition, Reply, Request, reply, request


@reply(80)
class TombstoneClock(Reply):
    """A reading of a node's monotonic clock, from which tombstone collection measures its waits.

    Attributes:
        members: hash of all member records that it knows.
        process: a number that identifies its process.
        clock_ms: monotonic time; comparable only with other answers of the same process.
    """

    members: bytes
    process: int
    clock_ms: int


@request(18, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class TombstoneClockPoll(Request[TombstoneClock]):
    """Reads the peer's clock. Answered once all earlier writes are durable."""


@reply(81)
class HeldPartitions(Reply):
    """The requested partitions in which the node may have held keys since the given time."""

    partitions: Items[int]


@request(19, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadHeldPartitions(Request[HeldPartitions]):
    """Asks in which of these partitions the peer may have held any key since `since_ms`.

    Attributes:
        partitions: the partitions.
        process: from the peer's `TombstoneClock`.
        since_ms: `clock_ms` from the same message.
    """

    partitions: Items[int]
    process: int
    since_ms: int


@reply(82)
class TombstoneStates(Reply):
    """A `TombstoneState` for each of the deleted keys asked about."""

    states: Items[int]


@request(20, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.CLOCKS, is_step=True)
class TombstoneCheck(Request[TombstoneStates]):
    """Asks whether the peer has held exactly these states of deleted keys since a moment.

    Attributes:
        keys: encoded keys.
        digests: digest of each key's state; b"" if the peer should hold nothing.
        process: from the peer's `TombstoneClock`.
        since_ms: `clock_ms` from the same message.
    """

    keys: Items[bytes]
    digests: Items[bytes]
    process: int
    since_ms: int


@reply(77)
class TombstonesKept(Reply):
    """The keys that the node did not collect; the others are durably collected.

    Attributes:
        keys: encoded keys.
    """

    keys: Items[bytes]


@request(15, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.CLOCKS, is_step=True)
class TombstoneCollect(Request[TombstonesKept]):
    """Asks the peer to collect those deleted keys whose states are exactly these.

    Attributes:
        keys: encoded keys.
        digests: digest of each key's state.
    """

    keys: Items[bytes]
    digests: Items[bytes]
