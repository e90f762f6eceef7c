"""Messages between regions, and those relayed within a region (`features/regions/node/`).

Only the requests that begin with `Region` are accepted from another region. They go to any node of
the other region, its *contact*, which alone needs to know the placement there. `origin` is the id
of a shared bucket.
"""

from msgspec import field

from dynamo.rpc.messages.anti_entropy import DigestsReply
from dynamo.rpc.messages.base import (
    ANY_EPOCH,
    Done,
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)
from dynamo.rpc.messages.replicas import CopyReply
from dynamo.rpc.messages.tombstones import TombstonesKept


@reply(180)
class RegionPingReply(Reply):
    """The status of the answering region, and of the buckets that it shares with the asker.

    Attributes:
        origins: the ids of the shared buckets.
        terms: for each shared bucket, a hash of the settings on which the regions must agree.
        delivered_ms: the asking region has received all writes that the answering region
            acknowledged before this time; 0 if there is no such time.
        mark: the highest rollback counter that all nodes there have stored.
        is_apart: the answering node reaches fewer than half of its region's nodes.
        now_ms: the answering region's cluster time, by which its values expire.
        offer: a hash of the `SharedBucketsReply` that the answering node would send.
        received_ms: for each shared bucket, the time before which the writes of all regions have
            arrived in the answering region.
        stragglers_ms: `stragglers_s_max` of the answering region.
    """

    origins: Items[bytes]
    terms: Items[bytes]
    delivered_ms: int
    mark: int
    is_apart: bool
    now_ms: int = 0
    offer: bytes = b""
    received_ms: Items[int] = field(default_factory=list)
    stragglers_ms: int = 0


@request(160, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionPing(Request[RegionPingReply]):
    """Checks that another region answers, and asks for its status."""


@reply(181)
class SharedBucketsReply(Reply):
    """What a region shares with the asker.

    Attributes:
        shares: each an encoded `Share`.
        gone: the nodes that the region has removed.
        authority: the region's current certificate authority, as in `Card.authority`.
    """

    shares: Items[bytes]
    gone: Items[str]
    authority: str = ""


@request(161, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionShares(Request[SharedBucketsReply]):
    """Asks what a region shares with the asker."""


@reply(200)
class RegionStored(Reply):
    """The reply to `RegionPut`: a write quorum has stored each key.

    The exceptions are the large collections at the indexes in `lack_chunks`, whose chunks are
    missing there. `took_ms` is the processing time in that region, without the time on the link.
    """

    took_ms: int
    lack_chunks: Items[int] = field(default_factory=list)


@request(162, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class RegionPut(Request[Done | RegionStored]):
    """Replicates keys to another region, which merges their `states` into its primaries.

    `chunks` are the new chunks of the large collections among the states. The answer is `Done`, or
    with `is_timed` it may be `RegionStored`.
    """

    origin: bytes
    keys: Items[bytes]
    states: Items[bytes]
    is_timed: bool = False
    chunks: Items[bytes] = field(default_factory=list)


@reply(201)
class LargeStateProgress(Reply):
    """How much of a large state has arrived.

    Attributes:
        size_bytes: the bytes received so far. After the last piece, a write quorum has the state.
        is_taken: another node is sending the key, or has just sent it; the piece was dropped.
        took_ms: as in `RegionStored`.
    """

    size_bytes: int
    is_taken: bool = False
    took_ms: int = 0


@request(202, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class RegionPutPiece(Request[LargeStateProgress]):
    """A piece of a large state (`regions/sending/pieces.py`), which the receiving node relays.

    Attributes:
        origin: the id of the shared bucket.
        key: the encoded key.
        sender: a number that no other sender has.
        checksum: the checksum of the whole state.
        size_bytes: the size of the whole state.
        offset: where the piece begins.
        data: the piece.
    """

    origin: bytes
    key: bytes
    sender: int
    checksum: bytes
    size_bytes: int
    offset: int
    data: bytes


@request(163, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionSessionSearch(Request[CopyReply]):
    """Searches another region for a version of a key that a session saw; see `SessionEntry`."""

    origin: bytes
    key: bytes
    context: bytes
    primaries: int


@reply(182)
class OwnersReply(Reply):
    """The first reachable primary of each partition, or a write quorum of its primaries.

    Attributes:
        nodes: their names; those of a quorum are joined by "+".
        places: for each partition, the index of its entry in `nodes`; -1 if too few of its
            primaries can be reached.
        are_quorums: whether the entries of `nodes` are quorums.
        epoch: the epoch of the placement that was used.
    """

    nodes: Items[str]
    places: Items[int]
    are_quorums: bool = False
    epoch: int = ANY_EPOCH


@request(164, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionOwners(Request[OwnersReply]):
    """Asks another region which of its nodes anti-entropy should compare each partition with.

    With the `origin` id of a shared bucket, it asks for a write quorum instead of one node.
    """

    origin: bytes = b""


@request(165, fence=EpochCheck.ALL, is_write=False, awaits=Precondition.NOTHING)
class RegionReadTrees(Request[DigestsReply]):
    """Like `ReadTrees`, for a shared bucket in another region. The receiver relays it to `node`.

    `node` and `epoch` are from `OwnersReply`. Where the nodes of a quorum differ, a placeholder
    digest is returned.
    """

    origin: bytes
    node: str
    partitions: bytes
    nodes: Items[int]
    epoch: int = ANY_EPOCH


@request(166, fence=EpochCheck.KEYS, is_write=False, awaits=Precondition.NOTHING, is_step=True)
class RegionReadDigests(Request[DigestsReply]):
    """Reads the digests of a node's copies of some keys. The receiver relays it to `node`.

    If `node` is "", each is the digest that a write quorum holds, or 0.
    """

    origin: bytes
    node: str
    keys: Items[bytes]
    epoch: int = ANY_EPOCH


@reply(183)
class BarrierReached(Reply):
    """The reply to `RegionBarrier`: whether the asking region has caught up.

    It has once it holds all writes that were acknowledged before it first sent that request.
    """

    is_done: bool


@request(167, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionBarrier(Request[BarrierReached]):
    """Asks a region to send all writes of a shared bucket that the asker lacks.

    It is repeated until done, with the same number in `ticket`.
    """

    origin: bytes
    ticket: int


@reply(184)
class RegionClocks(Reply):
    """The monotonic clocks of all nodes of a region, if they agree on members and region config.

    Attributes:
        terms: a hash of the shared bucket's settings on which the regions must agree.
        book: a hash of the region config.
        members: as in `TombstoneClock`.
        nodes: all nodes.
        processes: the process id of each node, as in `TombstoneClock`.
        clocks_ms: the monotonic time of each node.
        stragglers_ms: `stragglers_s_max` of the region.
    """

    terms: bytes
    book: bytes
    members: bytes
    nodes: Items[str]
    processes: Items[int]
    clocks_ms: Items[int]
    stragglers_ms: int


@request(168, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionClockPoll(Request[RegionClocks]):
    """Asks a region to read the clocks of all its nodes (`node/tombstones/rounds.py`)."""

    origin: bytes


@reply(185)
class CollectionBlockers(Reply):
    """For each dead key, why it cannot be collected yet; "" if it can."""

    reasons: Items[str]


@request(169, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionTombstoneCheck(Request[CollectionBlockers]):
    """Asks whether a region has held these deleted or expired keys unchanged since a clock poll.

    `members`, `nodes`, `processes` and `clocks_ms` repeat that poll's `RegionClocks`.
    """

    origin: bytes
    keys: Items[bytes]
    digests: Items[bytes]
    members: bytes
    nodes: Items[str]
    processes: Items[int]
    clocks_ms: Items[int]


@request(170, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class RegionCollectTombstones(Request[TombstonesKept]):
    """Asks another region to collect these tombstones at all primaries, as `TombstoneCollect`."""

    origin: bytes
    keys: Items[bytes]
    digests: Items[bytes]


@reply(186)
class PausedActors(Reply):
    """The actors (writer ids) that a region's nodes created while another region was paused."""

    actors: Items[bytes]


@request(171, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionPausedActors(Request[PausedActors]):
    """Asks for the actors created while a region was paused (`regions/actor_renewal.py`).

    `seal` identifies the pause.
    """

    seal: bytes


@reply(187)
class ComparisonProgress(Reply):
    """A node's progress in its full anti-entropy comparisons of a bucket with another region.

    Attributes:
        process: identifies the node's replication stream to that region, and changes at a restart.
        begun: how many comparisons it has begun.
        done: the number of the last comparison that skipped no key.
        has_hints: whether it keeps any hint.
        problem: why its last comparison left something out, if it knows.
    """

    process: int
    begun: int
    done: int
    has_hints: bool
    problem: str = ""


@request(172, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadComparisonProgress(Request[ComparisonProgress]):
    """Reads a peer's progress in comparing a shared bucket with another region.

    The peer keeps comparing until `ComparisonProgress.done` is at least `wanted`.
    """

    origin: bytes
    region: str
    wanted: int


@reply(188)
class DeliveryProgress(Reply):
    """The time before which all writes acknowledged by a node reached the region; 0 if unknown."""

    at_ms: int


@request(173, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadDeliveryProgress(Request[DeliveryProgress]):
    """Asks up to which time a peer's writes have reached a region."""

    region: str


@reply(189)
class RegionChangeReadiness(Reply):
    """What the node that changes the region config must first know from each of its peers.

    Attributes:
        address: where the node listens for other regions; "" if it does not.
        holds: whether it may hold a key with the request's `prefix`.
        report: its `Regions`, in JSON.
    """

    address: str
    holds: bool
    report: bytes


@request(174, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, is_step=True)
class ReadChangeReadiness(Request[RegionChangeReadiness]):
    """Reads a peer's `RegionChangeReadiness`.

    `prefix` is a prefix of encoded keys; b"" for none.
    """

    prefix: bytes


@request(175, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class StoreRollbackCounters(Request[Done]):
    """Asks a peer to store the regions' rollback counters. Answered once they are durable."""

    marks: bytes
