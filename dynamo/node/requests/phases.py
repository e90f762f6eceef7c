"""The phases of a key request, each with its own data.

    read      QUEUED -> ROUTED -> HAS_READ ---------> ENDED
    put       QUEUED -> ROUTED -------------> SENT -> ENDED
    update    QUEUED -> ROUTED -> HAS_READ -> SENT -> ENDED

These are the steps of a batch, which keeps the replies itself. When a key request falls back, the
slow path continues from its phase. If messages are in flight or answered, the phase carries them:
`Forwarded` follows QUEUED, `Reading` follows ROUTED, and `Writing` takes the place of SENT.

Example: a batch has sent an INCR, and a replica refuses it. The batch gives the replies so far to a
`Write`, and sets the phase `Writing`. So the slow path only waits for the quorum, and does not
increment again.
"""

import enum
from typing import Final

from msgspec import Struct

from dynamo.core.cluster.ring import Route
from dynamo.core.datatypes.updates import UpdateOutcome
from dynamo.core.ids import Actor
from dynamo.core.siblings import Clock
from dynamo.errors import DynamoError
from dynamo.node.ordering.terms import Term
from dynamo.node.requests.reads.read import Read
from dynamo.node.requests.writes.write import Write
from dynamo.rpc.messages.replicas import PutDone, UpdateDone


class PlainPhase(enum.Enum):
    """The phases that carry no data."""

    QUEUED = "this node has not begun to coordinate it; a write may be forwarded"
    ROUTED = "this node coordinates it; an update has its ballot"
    HAS_READ = "its `state` is what R replicas hold"
    SENT = "a batch has sent the write, and counts the replies"
    ENDED = "it has its result or its error"


# Every request tests these several times, and a global is quicker than a member of an enum.
QUEUED: Final = PlainPhase.QUEUED
ROUTED: Final = PlainPhase.ROUTED
HAS_READ: Final = PlainPhase.HAS_READ
SENT: Final = PlainPhase.SENT
ENDED: Final = PlainPhase.ENDED


class Forwarded(Struct, frozen=True):
    """A batch has forwarded the write, and leaves the primary's reply to the slow path."""

    route: Route
    reply: PutDone | UpdateDone | DynamoError


class Reading(Struct, frozen=True):
    """A read of all replicas is in flight."""

    read: Read


class Writing(Struct, frozen=True):
    """The write is in flight, so its change must not be applied again."""

    write: Write


Phase = PlainPhase | Forwarded | Reading | Writing


class WriteAttempt(Struct, eq=False):
    """The state of one attempt at a write. An update that loses to a higher term starts a new one.

    Attributes:
        route: the replicas that were chosen.
        sends_until_s: loop time after which its state must not be sent any more.
        settled_ms: see `Moment`.
        term: the term in which an update reads with its `ballot`, and writes with its `stamp`.
        replicated_version: a stamp under which a majority has stored the state with this clock.
        pauses_left: how often its work on a large collection may still yield to the event loop.
        updated: what an update made of the key; `minted_by` is None if it changed nothing.
        is_final: the update has changed nothing, and a majority holds what it has found.
        written: the encoded state with its dot; empty if an update left a missing key missing.
    """

    # Set on the way to ROUTED.
    route: Route | None = None
    sends_until_s: float = 0.0
    settled_ms: int = 0
    term: Term | None = None
    ballot: bytes = b""
    replicated_version: tuple[bytes, Clock] | None = None

    # Set when the change is applied, on the way to SENT or `Writing`.
    pauses_left: int = 4
    stamp: bytes = b""
    updated: UpdateOutcome | None = None
    minted_by: Actor | None = None
    is_final: bool = False
    written: bytes = b""
