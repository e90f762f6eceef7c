"""The state of one update request: the fields that updates need beyond those of other writes."""

import math
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, TypeVar

from msgspec import field

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.operations import (
    ADDITIONS,
    REMOVALS,
    MergeDumped,
    ObjectOperation,
    ReleaseLock,
    ReplaceObject,
    Result,
    Update,
)
from dynamo.core.datatypes.updates import UpdateOutcome
from dynamo.core.encoding.codec import is_tombstone
from dynamo.core.ids import Actor
from dynamo.core.values import Conflicts, Value
from dynamo.core.versioning.siblings import Context, DottedVersionVector, Siblings
from dynamo.errors import NotReady
from dynamo.node.paxos.modes import UpdateMode
from dynamo.node.paxos.terms import Term
from dynamo.node.requests.key_request import WriteRequest
from dynamo.node.requests.phases import WriteAttempt

_T = TypeVar("_T")


class UpdateAttempt(WriteAttempt):
    """One attempt at an update. An update that loses to a higher Paxos term starts a new attempt.

    Attributes:
        read_epoch: the placement's epoch when the read began.
        last_claim_serial: the key's last granted claim when the attempt began (`rivals.py`).
        settled_ms: data that expired by this time can no longer have its TTL extended
            (`UpdateContext`).
        confirmed_ms: all regions had confirmed the updates up to this time when the read began.
        term: the Paxos term of this attempt, from which the inherited `ballot` and `stamp` come.
        round_trip_s: how long a majority takes to answer (`Updater._estimate_round_trip`).
        is_read_timed: the duration of this attempt's read is already included in `round_trip_s`.
        replicated_version: the stamp and clock of a state that a majority has stored.
        is_settled: its read has found every earlier write (`../space/settled_keys.py`).
        pauses_left: how often its work on a large collection may still yield to the event loop.
        check_space: called with the key's state before and after the update, and the size of the
            new chunks. Raises `OutOfSpace`.
        updated: the outcome of applying the update.
        hidden: the values that a conditional write has replaced without its client having seen
            them.
        minted_by: the actor in the dot of the new version; None if nothing changed.
        is_final: the update changed nothing, and need not send the state that it read.
    """

    # Set while the update is prepared for its read, before its phase becomes ROUTED.
    read_epoch: int = 0
    last_claim_serial: int = 0
    settled_ms: int = 0
    confirmed_ms: int = 0
    term: Term | None = None
    round_trip_s: float = 0.0
    replicated_version: tuple[bytes, DottedVersionVector] | None = None

    # Set when the update is applied, before the phase becomes a `QuorumWrite`.
    is_read_timed: bool = False
    is_settled: bool = False
    pauses_left: int = 4
    check_space: Callable[[Siblings, Siblings, int], None] | None = None
    updated: UpdateOutcome | None = None
    hidden: Sequence[Value] = ()
    minted_by: Actor | None = None
    is_final: bool = False


class UpdateRequest(WriteRequest[_T], kw_only=True):
    """An update of a data type, or of a plain object.

    Attributes:
        mode: whether the update is linearizable, or is merged with concurrent updates.
        object_operation: its operation, if that is on a plain object (`objects.py`).
        known: what the client's session has seen of the key before.
        members: the updates that it combines, if it is a group made by this node (`groups.py`).
        is_pipeline: its members are pipelined commands of one client, not started individually.
        has_waited: it has waited for the read of another update, and does not wait again.
        is_alone: the group that combined it with other updates was refused, so it runs by itself.
        has_missed_winner: its read has lacked the key's last conditional write (`last_winners.py`).
        defers_until_s: until this time, it retries if a rival coordinator is active (`rivals.py`),
            or, for a plain SET, if the key is locked (`lock_guard.py`).
        results: the result of each operation.
        clock: the encoded clock of the key afterwards.
    """

    change: Update
    mode: UpdateMode = UpdateMode.MERGE
    object_operation: ObjectOperation | None = None
    known: Context | None = None
    members: Sequence["UpdateRequest[Any]"] = ()
    is_pipeline: bool = False
    has_waited: bool = False
    is_alone: bool = False
    has_missed_winner: bool = False
    defers_until_s: float = math.inf
    attempt: UpdateAttempt = field(default_factory=UpdateAttempt)
    results: list[Result] = field(default_factory=list)
    clock: bytes = b""

    RESULT_FIELDS = (*WriteRequest.RESULT_FIELDS, "results", "clock")

    @property
    def is_ordinary_conditional_write(self) -> bool:
        """Whether it is a conditional put or delete in a bucket that is not consistent."""
        operation = self.object_operation
        return type(operation) is ReplaceObject and not operation.is_ordered

    @property
    def is_unfenced_conditional_write(self) -> bool:
        """Whether it is a conditional write that no Paxos term protects from other coordinators."""
        return self.is_ordinary_conditional_write and not self.mode.needs_term

    @property
    def releases_lock(self) -> bool:
        """Whether it applies or aborts a transaction's write."""
        operations = self.change.operations
        return bool(operations) and type(operations[0]) is ReleaseLock

    @property
    def could_lose_data(self) -> bool:
        """Whether it removes whatever its read finds, or overwrites without keeping siblings."""
        if type(operation := self.object_operation) is ReplaceObject:
            deletes_all = operation.context is None and is_tombstone(operation.value)
            return deletes_all or operation.conflicts is not Conflicts.SIBLINGS
        kinds = set(map(type, self.change.operations))
        if self.key.bucket_type == REDIS_TYPE:
            return not kinds <= ADDITIONS
        return self.change.context is None and not kinds.isdisjoint(REMOVALS)

    @property
    def restore_operation(self) -> MergeDumped | None:
        """The update's only operation if that restores a key from a dump, else None."""
        operations = self.change.operations
        return only if len(operations) == 1 and type(only := operations[0]) is MergeDumped else None

    def require_no_member_cancelled(self) -> None:
        """Raise `NotReady` if a client has cancelled one of the updates that this one combines.

        A pop that ran for that client would lose its element.
        """
        if not self.is_pipeline and None in map(attrgetter("on_done"), self.members):
            raise NotReady("a client in the update group disconnected")

    def make_follow_up_update(self, update: Update) -> "UpdateRequest[Siblings]":
        """Make an extra update of the same key, whose result is the state that it reads."""
        return UpdateRequest(
            self.start_function,
            attrgetter("state"),
            self.key,
            self.encoded,
            self.deadline_s,
            read=self.read,
            write=self.write,
            counts_in_metrics=False,
            steps=self.steps,
            change=update,
        )


AnyUpdateRequest = UpdateRequest[Any]
