"""Messages for watches (`features/watches/node/`). The watching node sends all of them.

It picks a new `session` whenever it starts to tell a node its interests from the beginning.
"""

from dynamo.rpc.messages.base import EpochCheck, Items, Precondition, Reply, Request, reply, request


@reply(270)
class UnknownWatchSession(Reply):
    """The peer does not have the session, because it has restarted or has let it expire."""


@reply(271)
class InterestsUpdated(Reply):
    """The peer reports all later changes of the interests.

    Attributes:
        holds_hints: it has hints, whose writes a read may not find for a moment after a partition.
    """

    holds_hints: bool


@request(272, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class UpdateInterests(Request[InterestsUpdated | UnknownWatchSession]):
    """Changes what the sender watches. An interest is a name, and whether it is a prefix.

    With `is_first`, the session replaces the sender's earlier one. `ended` applies first.
    """

    session: int
    is_first: bool
    started: Items[tuple[bytes, bool]]
    ended: Items[tuple[bytes, bool]]


@reply(273)
class ChangeReport(Reply):
    """Changes that the peer has stored, as its own copies or as hints.

    Attributes:
        sequence: the number of this report within the session.
        changes: encoded keys and clocks (`features/watches/rules/pending_changes.py`).
        has_gap: some changes were dropped.
        holds_hints: as in `InterestsUpdated`.
    """

    sequence: int
    changes: Items[tuple[bytes, bytes]]
    has_gap: bool
    holds_hints: bool


@request(274, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class PollChanges(Request[ChangeReport | UnknownWatchSession]):
    """Waits for the next changes, and confirms the report with the number `sequence`."""

    session: int
    sequence: int


@reply(275)
class Outlines(Reply):
    """The outline of each requested key; b"" unless the peer's copy is too large for an event."""

    outlines: Items[bytes]


@request(276, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadOutlines(Request[Outlines]):
    """Reads large copies without their bodies (`features/watches/node/outlines.py`)."""

    keys: Items[bytes]
