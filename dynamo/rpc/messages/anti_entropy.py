"""Comparing replicas by digests, and copying what differs."""

from dynamo.rpc.messages.base import (
    ANY_EPOCH,
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)


@reply(70)
class TreeDigests(Reply):
    """Digests from hash trees.

    Attributes:
        digests: in the order of the requested nodes; empty if `absent` is not.
        absent: requested partitions that this node cannot compare now, because it is not a replica
            or their trees are not loaded. One bit for each partition; b"" if there are none.
        ns: all replica counts (`n_val`) for which this node holds keys.
    """

    digests: Items[int]
    absent: bytes
    ns: Items[int]


@request(8, fence=EpochCheck.ALL, is_write=False, awaits=Precondition.CONFIRMED)
class ReadTrees(Request[TreeDigests]):
    """Reads digests from the peer's hash trees.

    Attributes:
        n: use the trees of keys with this many replicas.
        partitions: one bit for each partition, partition 0 in the lowest bit of the first byte. The
            trees of these partitions form one tree (`core/merkle.py`).
        nodes: numbers of the tree nodes to read.
        epoch: the epoch of the sender's placement.
    """

    n: int
    partitions: bytes
    nodes: Items[int]
    epoch: int = ANY_EPOCH


@reply(71)
class TreeKeys(Reply):
    """One page of keys, in the order of the hash trees.

    Attributes:
        keys: encoded keys.
        digests: the digest of each key.
        last: the last key examined, to continue after; b"" on the last page.
    """

    keys: Items[bytes]
    digests: Items[int]
    last: bytes


@request(
    9,
    fence=EpochCheck.ALL,
    is_write=False,
    awaits=Precondition.CONFIRMED,
    is_step=True,
    has_large_reply=True,
)
class ListTreeKeys(Request[TreeKeys]):
    """Lists the keys below nodes of the peer's hash trees.

    Attributes:
        n: see `ReadTrees`.
        partitions: see `ReadTrees`.
        nodes: numbers of tree nodes, ascending, none below another.
        after: the last key of the previous page; b"" for the first page.
        limit: the most keys to examine.
        epoch: see `ReadTrees`.
    """

    n: int
    partitions: bytes
    nodes: Items[int]
    after: bytes
    limit: int
    epoch: int = ANY_EPOCH


@reply(87)
class StatesReply(Reply):
    """A node's copies of the requested keys, in order, as many as fit into one message.

    Attributes:
        states: encoded; `MISSING` for a key that the node does not hold. Empty if the first one is
            too large, and has to be read with `ReplicaGet`.
        pause_ms: how long to wait before the next request, for the sake of the node's clients.
    """

    states: Items[bytes]
    pause_ms: int


@request(
    26,
    fence=EpochCheck.NONE,
    is_write=False,
    awaits=Precondition.CONFIRMED,
    has_large_reply=True,
)
class ReadStates(Request[StatesReply]):
    """Reads the peer's copies of several keys.

    Attributes:
        keys: encoded keys.
        is_rebuild: the sender is restoring a lost replica, so `refill_bytes_per_s_min` applies.
    """

    keys: Items[bytes]
    is_rebuild: bool = False


@reply(88)
class DigestsReply(Reply):
    """The digests of a node's copies, which are on its disk.

    Attributes:
        digests: one for each requested key, in order, though perhaps not for all; 0 if the node has
            no readable copy.
    """

    digests: Items[int]


@request(27, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, is_step=True)
class ReadDigests(Request[DigestsReply]):
    """Reads the digests of the peer's copies of several keys.

    Attributes:
        keys: encoded keys.
    """

    keys: Items[bytes]


@reply(96)
class PartitionPage(Reply):
    """One page of the keys of a partition.

    Attributes:
        keys: encoded keys.
        digests: the digest of each key.
        last: the storage key to continue after; b"" on the last page.
        pause_ms: as in `StatesReply`.
    """

    keys: Items[bytes]
    digests: Items[int]
    last: bytes
    pause_ms: int


@request(
    32, fence=EpochCheck.KNOWN, is_write=False, awaits=Precondition.CONFIRMED, has_large_reply=True
)
class ListPartition(Request[PartitionPage]):
    """Lists all keys of a partition with their digests.

    Attributes:
        partition: the partition.
        root: one digest of all the sender's keys in the partition. If the peer's digest is equal,
            the peer lists no keys.
        after: `last` of the previous page; b"" for the first page.
        epoch: the epoch of the sender's placement.
    """

    partition: int
    root: int
    after: bytes
    epoch: int


@reply(98)
class RangePage(Reply):
    """One page of a node's copies in a key range, in storage order, without unreadable ones.

    Attributes:
        keys: encoded keys.
        states: encoded; the last is `MISSING` if it is too large for a page.
        rest: the storage key at which the next page starts; b"" on the last page.
        pause_ms: as in `StatesReply`.
    """

    keys: Items[bytes]
    states: Items[bytes]
    rest: bytes
    pause_ms: int


@request(
    36,
    fence=EpochCheck.KNOWN,
    is_write=False,
    awaits=Precondition.CONFIRMED,
    has_large_reply=True,
)
class ReadRange(Request[RangePage]):
    """Reads the peer's copies in a range of storage keys (`storage/records.py`).

    Attributes:
        start: the first storage key.
        stop: the storage key before which the range ends; b"": the end of the table.
        bytes_max: about how large the page may be.
        epoch: the epoch of the sender's placement.
    """

    start: bytes
    stop: bytes
    bytes_max: int
    epoch: int


@request(225, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadPartitionDigest(Request[DigestsReply]):
    """Reads one digest of all the keys that the peer durably holds in a partition.

    The reply has no digest if the peer does not know it.
    """

    partition: int
