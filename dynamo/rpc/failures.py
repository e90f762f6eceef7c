"""Errors between nodes: the caller gets an error of the class that the peer's handler raised.

The error's fields are sent too, above all `definite`, which tells whether a write may have
happened.
"""

import enum

from dynamo.core.quorums.quorum import N_MAX
from dynamo.errors import (
    MERGE_REMEDY,
    TIMED_OUT,
    AttemptRejected,
    BadRequest,
    BallotTooLow,
    ChunksMissing,
    CodecError,
    CommitFailed,
    Corrupted,
    DeadlineExceeded,
    DynamoError,
    HintsFull,
    IdempotencyKeyReused,
    NoDiskSpace,
    NotReady,
    OutOfSpace,
    Overloaded,
    Overtaken,
    QuorumError,
    RequestError,
    ScriptNeedsKeys,
    StaleEpoch,
    StorageError,
    TimeoutWithCause,
    TooManySiblings,
    UnknownEpoch,
    out_of_space,
)
from dynamo.rpc.messages.base import Failed

TEXT_CHARS_MAX = 1000


class FailureCode(enum.IntEnum):
    """The kind of error in a `Failed` message. Numbers on the wire, never reused."""

    OTHER = 0
    BAD_REQUEST = 1
    NOT_READY = 2
    OVERLOADED = 3
    QUORUM = 4
    DEADLINE = 5
    STORAGE = 6
    COMMIT = 7
    CORRUPTED = 8
    CODEC = 9
    PLACEMENT_PASSED = 10
    PLACEMENT_AHEAD = 11
    NO_ROOM = 12
    HINTS_FULL = 13
    OUT_OF_SPACE = 14
    CHUNKS_MISSING = 15
    OUTRANKED = 16
    ATTEMPT_REJECTED = 17
    KEY_REUSED = 18
    OVERTAKEN = 19
    SCRIPT_NEEDS_KEYS = 20


# Other classes are sent as their nearest base class in this table, or as OTHER.
_CODES: dict[type, FailureCode] = {
    RequestError: FailureCode.OTHER,
    BadRequest: FailureCode.BAD_REQUEST,
    NotReady: FailureCode.NOT_READY,
    ChunksMissing: FailureCode.CHUNKS_MISSING,
    Overloaded: FailureCode.OVERLOADED,
    QuorumError: FailureCode.QUORUM,
    DeadlineExceeded: FailureCode.DEADLINE,
    StorageError: FailureCode.STORAGE,
    CommitFailed: FailureCode.COMMIT,
    Corrupted: FailureCode.CORRUPTED,
    CodecError: FailureCode.CODEC,
    StaleEpoch: FailureCode.PLACEMENT_PASSED,
    UnknownEpoch: FailureCode.PLACEMENT_AHEAD,
    NoDiskSpace: FailureCode.NO_ROOM,
    HintsFull: FailureCode.HINTS_FULL,
    OutOfSpace: FailureCode.OUT_OF_SPACE,
    BallotTooLow: FailureCode.OUTRANKED,
    AttemptRejected: FailureCode.ATTEMPT_REJECTED,
    IdempotencyKeyReused: FailureCode.KEY_REUSED,
    Overtaken: FailureCode.OVERTAKEN,
    ScriptNeedsKeys: FailureCode.SCRIPT_NEEDS_KEYS,
}

_CLASSES: dict[int, type[DynamoError]] = {
    FailureCode.BAD_REQUEST: BadRequest,
    FailureCode.NOT_READY: NotReady,
    FailureCode.CHUNKS_MISSING: ChunksMissing,
    FailureCode.OVERLOADED: Overloaded,
    FailureCode.DEADLINE: DeadlineExceeded,
    FailureCode.STORAGE: StorageError,
    FailureCode.COMMIT: CommitFailed,
    FailureCode.CORRUPTED: Corrupted,
    FailureCode.CODEC: CodecError,
    FailureCode.PLACEMENT_PASSED: StaleEpoch,
    FailureCode.PLACEMENT_AHEAD: UnknownEpoch,
    FailureCode.NO_ROOM: NoDiskSpace,
    FailureCode.HINTS_FULL: HintsFull,
    FailureCode.OUTRANKED: BallotTooLow,
    FailureCode.ATTEMPT_REJECTED: AttemptRejected,
    FailureCode.KEY_REUSED: IdempotencyKeyReused,
    FailureCode.OVERTAKEN: Overtaken,
    FailureCode.SCRIPT_NEEDS_KEYS: ScriptNeedsKeys,
}


def to_failed(error: DynamoError) -> Failed:
    """The reply for a request that failed with `error`."""
    # The message of a quorum error follows from its fields, so its text carries the reason.
    text = error.reason if isinstance(error, QuorumError) and error.reason else str(error)
    return Failed(
        code=_code_of(error),
        # Texts may quote bytes of a client that are not valid UTF-8.
        text=text.encode("utf-8", "backslashreplace").decode()[:TEXT_CHARS_MAX],
        what=error.what if isinstance(error, QuorumError) else "",
        needed=error.needed if isinstance(error, QuorumError) else 0,
        got=error.got if isinstance(error, QuorumError) else 0,
        definite=error.definite,
        acks=error.acks if isinstance(error, RequestError) else 0,
        receipt=error.receipt,
    )


def to_error(failed: Failed) -> DynamoError:
    """The error in a reply. An unknown code, from a later version, gives a plain `RequestError`.

    The peer's texts are truncated and its `acks` clamped, since a client may see them. The trace
    is not, because it is always decoded and checked before it is shown.
    """
    error: DynamoError
    text = failed.text[:TEXT_CHARS_MAX]
    if failed.code in (FailureCode.QUORUM, FailureCode.OUT_OF_SPACE):
        error = QuorumError(
            failed.what[:TEXT_CHARS_MAX],
            needed=failed.needed,
            got=failed.got,
            definite=failed.definite,
        )
        if failed.code == FailureCode.OUT_OF_SPACE:
            error = out_of_space(error, text)
        elif text != str(error):
            error.reason = text
    else:
        error = _class_of(failed.code, text)(text)
        error.definite = failed.definite
    if isinstance(error, RequestError):
        error.acks = min(max(failed.acks, 0), N_MAX)
    error.receipt = failed.receipt
    return error


def _class_of(code: int, text: str) -> type[DynamoError]:
    # These two have no code of their own: release 0.15.0 would turn it into a plain `RequestError`.
    if code == FailureCode.BAD_REQUEST and text.endswith(MERGE_REMEDY):
        return TooManySiblings
    if code == FailureCode.DEADLINE and text != TIMED_OUT:
        return TimeoutWithCause
    return _CLASSES.get(code, RequestError)


def _code_of(error: DynamoError) -> int:
    for cls in type(error).__mro__:
        code = _CODES.get(cls)
        if code is not None:
            return int(code)
    return int(FailureCode.OTHER)
