"""The phases of a key request, each with its own data.

    get                    QUEUED -> ROUTED -> HAS_READ ---------> ENDED
    put                    QUEUED -> ROUTED -------------> SENT -> ENDED
    read-modify-write      QUEUED -> ROUTED -> HAS_READ -> SENT -> ENDED

These are the steps of a batch, which keeps the replies itself. When a key request falls back, the
slow path continues from its phase. If messages are in flight or replies have arrived, the phase
carries them: `ForwardedPhase` follows QUEUED, `ReadingPhase` follows ROUTED, and `WritingPhase`
takes the place of SENT.

Example: a batch has sent a put, and a replica rejects it. The batch hands the replies received so
far to a `SlowPathWrite`, and sets the phase to `WritingPhase`. The slow path then only waits for
the quorum, and does not create a second version.
"""

import enum
from typing import Final

from msgspec import Struct

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.requests.reads.slow_read import SlowPathRead
from dynamo.node.requests.writes.slow_write import SlowPathWrite
from dynamo.rpc.messages.replicas import WriteDone


class PlainPhase(enum.Enum):
    """The phases that carry no data."""

    QUEUED = "this node has not begun to coordinate it; a write may be forwarded"
    ROUTED = "this node coordinates it"
    HAS_READ = "its `state` is what R replicas hold"
    SENT = "a batch has sent the write, and counts the replies"
    ENDED = "it has its result or its error"


# Aliases, because each request tests its phase often and a global is faster than an enum member.
QUEUED: Final = PlainPhase.QUEUED
ROUTED: Final = PlainPhase.ROUTED
HAS_READ: Final = PlainPhase.HAS_READ
SENT: Final = PlainPhase.SENT
ENDED: Final = PlainPhase.ENDED


class ForwardedPhase(Struct, frozen=True):
    """A batch has forwarded the write to a primary, and the slow path must handle the reply."""

    route: Route
    node: NodeId
    reply: WriteDone | DynamoError


class ReadingPhase(Struct, frozen=True):
    """A read of all replicas is in flight."""

    read: SlowPathRead


class WritingPhase(Struct, frozen=True):
    """The write is in flight, so its change must not be applied again."""

    write: SlowPathWrite


Phase = PlainPhase | ForwardedPhase | ReadingPhase | WritingPhase


class WriteAttempt(Struct, eq=False):
    """The state of one attempt at a write.

    Attributes:
        route: the replicas that were chosen.
        sends_until_s: loop time after which the new state must not be sent, because the key may
            have been deleted and its tombstone collected since.
        ballot: the Paxos ballot sent with the read, which replicas may reject. Empty for a put.
        stamp: the ordering stamp sent with the new state, which replicas may reject.
        written: the encoded state with its dot; empty if the key did not exist and was not created.
        has_no_local_copy: this node keeps no copy of `written`, so no later write can resend it.
        has_bypassed_primary: its preferred coordinator was skipped as unresponsive.
        waives_preferred_acks: no primary reaches as many nodes as the built-in `dw` waits for.
    """

    route: Route | None = None
    sends_until_s: float = 0.0
    ballot: bytes = b""
    stamp: bytes = b""
    written: bytes = b""
    has_no_local_copy: bool = False
    has_bypassed_primary: bool = False
    waives_preferred_acks: bool = False
