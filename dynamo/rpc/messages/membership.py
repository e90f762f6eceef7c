"""Heartbeats, gossip, the activation of bucket types, and upgrades."""

from typing import Annotated

import msgspec

from dynamo.rpc.messages.base import (
    Done,
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)


@request(1, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class Heartbeat(Request[Done]):
    """Checks that the peer is responding."""


@reply(147)
class DelayReply(Reply):
    """A node's round-trip time to a majority plus its commit time (`core/cluster/lag.py`)."""

    delay_ms: int


@request(146, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class CompareDelay(Request[DelayReply]):
    """Asks for the peer's delay, and tells it whether the sender lags."""

    is_lagging: bool


@request(52, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReportLineage(Request[Done]):
    """Reports the latest point in the history of the sender's disk (`core/cluster/lineage.py`)."""

    start: bytes
    ticks: int


@reply(67)
class GossipDigest(Reply):
    """The names and hashes of all the peer's gossip records.

    Both lists are empty if the offer's `view_hash` shows that the two nodes know the same.
    """

    names: Items[bytes]
    versions: Items[bytes]


@reply(245)
class GossipGroups(Reply):
    """Describes groups of gossip records (`core/cluster/gossip_record_groups.py`).

    Attributes:
        children: for each requested group, the fingerprints of its subgroups. The list is empty if
            the group's records are listed instead.
        names: the names of the listed records.
        versions: their fingerprints.
    """

    children: Items[Items[int]]
    names: Items[bytes]
    versions: Items[bytes]


@request(
    246,
    fence=EpochCheck.NONE,
    is_write=False,
    awaits=Precondition.NOTHING,
    has_large_reply=True,
)
class GossipCompare(Request[GossipGroups]):
    """Requests the details of groups whose hashes differ between the two nodes."""

    groups: Items[int]


@request(
    5, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, has_large_reply=True
)
class GossipOffer(Request[GossipDigest | GossipGroups]):
    """Starts push-pull gossip with one hash of all gossip records that the sender has."""

    view_hash: bytes


@reply(68)
class GossipRecords(Reply):
    """The requested gossip records, in order, up to the message size limit."""

    gossip_records: Items[bytes]


@request(
    6, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, has_large_reply=True
)
class GossipExchange(Request[GossipRecords]):
    """Sends gossip records that the peer lacks, and requests others.

    Repeated until both record registries are equal, as one message holds only a limited batch of
    records (`core/cluster/gossip_records.py`).

    Attributes:
        gossip_records: encoded records.
        wanted: names of the records asked for.
    """

    gossip_records: Items[bytes]
    wanted: Items[bytes]


@reply(78)
class BucketTypeReply(Reply):
    """The bucket type as a node knows it, and the members it knows at that moment.

    Attributes:
        gossip_record: the node's newest version of the bucket type, encoded as for gossip. If it
            equals the one in the request, it is on the node's disk.
        members: all nodes that are not removed, each as the name of its gossiped member record.
    """

    gossip_record: bytes
    members: Items[bytes]


@request(16, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class StoreBucketType(Request[BucketTypeReply]):
    """Asks the peer to store this bucket type on its disk.

    Attributes:
        gossip_record: encoded gossip record.
    """

    gossip_record: bytes


@reply(301)
class TypeContents(Reply):
    """The result of a search for the keys of a bucket type.

    Attributes:
        obstacle: why the type cannot be removed, as a phrase; "" if the node has found nothing.
    """

    obstacle: str


@request(300, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class CheckTypeIsEmpty(Request[TypeContents]):
    """Asks the peer to search its copies, hints and shares for a bucket type."""

    name: bytes


@reply(113)
class LevelPrepared(Reply):
    """The node has durably stored that it is prepared for a feature level.

    Attributes:
        members: all nodes that it knows and that are not removed.
    """

    members: Items[str]


@request(49, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class PrepareLevel(Request[LevelPrepared]):
    """Asks the peer to start rejecting releases that do not support a feature level."""

    level_wanted: int


@reply(90)
class WallClock(Reply):
    """A node's own wall clock, in milliseconds since 1970."""

    wall_ms: int


@request(30, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class AskTime(Request[WallClock]):
    """Reads the peer's wall clock (`node/membership/cluster_time.py`)."""


@reply(123)
class RedisAddress(Reply):
    """Where Redis clients reach a node. The port is 0 if no clients should be sent to it now."""

    host: Annotated[str, msgspec.Meta(pattern=r"\A\S{0,253}\Z")]
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)]


@request(61, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class AskRedisAddress(Request[RedisAddress]):
    """Asks whether the peer takes Redis clients (`node/redis_addresses.py`)."""


@request(62, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class WithdrawRedisAddress(Request[Done]):
    """Announces that the sender is about to stop, so Redis clients should not be sent to it."""


ACTOR_TOKEN_BYTES = 16


@request(254, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class DepositActorToken(Request[Done]):
    """Asks the peer to hold a token while the sender restarts (`node/stores/actor_tickets.py`)."""

    token: Annotated[bytes, msgspec.Meta(max_length=ACTOR_TOKEN_BYTES)]


@reply(253)
class ActorTokenVerdict(Reply):
    """Whether the peer held the token, in which case the sender may resume its actor."""

    is_valid: bool


@request(252, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RedeemActorToken(Request[ActorTokenVerdict]):
    """Asks the peer to confirm and forget the token that the sender deposited."""

    token: bytes
