"""The phases of a key request.

    get                    QUEUED -> ROUTED -> HAS_READ ----------------> ENDED
    put                    QUEUED -> ROUTED -------------> QuorumWrite -> ENDED
    read-modify-write      QUEUED -> ROUTED -> HAS_READ -> QuorumWrite -> ENDED

A request that leaves its batch for a task continues from its phase, so nothing is done twice. If
the task has to await messages that are in flight, the phase is the operation that has sent them: a
`QuorumRead`, a `QuorumWrite`, or the `ForwardedPhase` of a write that another node coordinates.
"""

import enum
from typing import Any, Final

from msgspec import Struct

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.requests.quorum_operation import QuorumOperation
from dynamo.rpc.messages.replicas import WriteDone


class PlainPhase(enum.Enum):
    """The phases that carry no data."""

    QUEUED = "this node has not begun to coordinate it; a write may be forwarded"
    ROUTED = "this node coordinates it"
    HAS_READ = "its `state` is what R replicas hold"
    ENDED = "it has its result or its error"


# Aliases, because each request tests its phase often and a global is faster than an enum member.
QUEUED: Final = PlainPhase.QUEUED
ROUTED: Final = PlainPhase.ROUTED
HAS_READ: Final = PlainPhase.HAS_READ
ENDED: Final = PlainPhase.ENDED


class ForwardedPhase(Struct, frozen=True):
    """A batch has forwarded the write to a primary, and a task must handle the reply."""

    route: Route
    node: NodeId
    reply: WriteDone | DynamoError


Phase = PlainPhase | ForwardedPhase | QuorumOperation[Any]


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
        skips_read: it would read first, but expects the local copy to be enough.
    """

    route: Route | None = None
    sends_until_s: float = 0.0
    ballot: bytes = b""
    stamp: bytes = b""
    written: bytes = b""
    has_no_local_copy: bool = False
    has_bypassed_primary: bool = False
    waives_preferred_acks: bool = False
    skips_read: bool = False
