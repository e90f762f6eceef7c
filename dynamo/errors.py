"""All errors of the store. `definite` means that a failed request certainly had no effect.

    DynamoError
    |-- ConfigError              a setting is wrong
    |-- StartupError             the node cannot start: port in use, foreign directory, ...
    |   `-- AddressUnavailable   its address or host name does not exist (yet)
    |-- CodecError               bytes cannot be decoded
    |   `-- ProtocolError        bytes from a peer break the protocol
    |-- PeerError                a peer did not answer a call
    |   |-- PeerUnreachable      nothing was sent (definite)
    |   |-- PeerLost             the connection ended, or the deadline came, after sending
    |   `-- HandshakeRefused     one side refused the other (definite)
    |-- StorageError             the disk failed or refused
    |   |-- CommitFailed         a batch is not on disk
    |   |   `-- NoDiskSpace      the disk had no space for it
    |   |-- HintsFull            no room for another hint (definite)
    |   `-- Corrupted            a record does not match its checksum
    `-- RequestError             a client's request was not done
        |-- BadRequest           the request is invalid (definite)
        |   |-- UnknownBucketType, UnknownUser
        |   |-- QuorumTooLarge   it asks for more replicas than the bucket has
        |   |-- ConditionFailed  the condition of a write does not hold
        |   |-- NotPresent       a member or field to remove is missing
        |   |-- NotAtomic        the keys cannot be part of one transaction
        |   |-- AttemptRejected, IdempotencyKeyReused
        |   `-- ObjectTooLarge, TooManySiblings
        |-- AccessRefused        the caller may not ask this, or not now (definite)
        |   |-- InsecureConnection, NotLoggedIn, PermissionDenied
        |   `-- TooManyRequests  `retry_after_s`
        |-- LevelTooLow          it needs a higher feature level than the cluster has (definite)
        |-- NotReady             this node does not serve yet (definite)
        |   `-- ChunksMissing    it lacks a part of a large collection
        |-- StaleEpoch           a replica knows a newer placement of the key (definite)
        |-- UnknownEpoch         a replica does not know the request's placement yet (definite)
        |-- BallotTooLow         another node has begun to coordinate the key (definite)
        |-- Overloaded           a limit was reached, nothing was tried (definite)
        |-- QuorumError          too few replicas answered: `needed`, `got`
        |   `-- OutOfSpace       too few had free space; to repeat the write does not help
        |-- DeadlineExceeded     the time ran out
        |   `-- TimeoutWithCause the message says what the request was waiting for
        `-- OutcomeUnknown       the coordinator was lost, or could not finish the write

A failed write is *definite* only if no replica can have stored it. When in doubt it is not, which
is always safe (Maelstrom has the same rule).
"""

# Three errors share their code on the wire with a more general one, so the receiver recognizes them
# by these texts. They must not change, since other releases rely on them.
FREEZE_MARKER = "was frozen"
"""Part of the `NotReady` message for a write that is rejected after a freeze."""
MERGE_REMEDY = "read the key and write it back with its context"
"""The end of the message of `TooManySiblings`."""
TIMED_OUT = "request timed out"
"""The message of a node's `DeadlineExceeded`, unless it is a `TimeoutWithCause`."""


class DynamoError(Exception):
    """The base class of all errors that this package raises.

    Attributes:
        definite: True if the request had no effect and never will, so it is safe to retry.
        receipt: The failed request's `Receipt` as JSON, or "" if none was requested.
    """

    definite: bool = False
    receipt: str = ""

    def __reduce__(self) -> tuple[object, ...]:
        # Pickle would call `__init__` with `args`, but subclasses take other arguments than those.
        return _without_init, (type(self), self.args), self.__dict__


def _without_init(kind: type[DynamoError], args: tuple[object, ...]) -> DynamoError:
    return kind.__new__(kind, *args)


class ConfigError(DynamoError):
    """A setting is invalid. The message names the setting, its value and the allowed values."""

    definite = True


class StartupError(DynamoError):
    """The node cannot start. The message gives the reason, and names the file or port involved."""

    definite = True


class AddressUnavailable(StartupError):
    """The node's address or host name does not exist, which may change soon after a boot."""


class NodeRemoved(StartupError):
    """The node has left its cluster or was removed, so restarting it does not help."""


class CodecError(DynamoError):
    """Bytes cannot be decoded."""

    definite = True


class ProtocolError(CodecError):
    """A peer violated the protocol. Only the connection to that peer is closed."""


class PeerError(DynamoError):
    """A call to a peer did not receive a reply."""


class PeerUnreachable(PeerError):
    """There was no connection, so nothing was sent."""

    definite = True


class PeerLost(PeerError):
    """The connection closed or the deadline passed after sending, so the call may have run."""


class HandshakeRefused(PeerError):
    """One side rejected the other during the handshake. The message gives the reason.

    Attributes:
        incompatible: The settings, versions or data differ, so retrying does not help.
        name_taken_at: The address of another process that uses this node's ID, or "" if the reason
            is different.
        outdated: The peer remembers a startup of this node that the node's data directory does not
            record. The directory is therefore a copy or an older state of the one that the cluster
            knows.
    """

    definite = True

    def __init__(
        self,
        text: str,
        *,
        incompatible: bool = False,
        name_taken_at: str = "",
        outdated: bool = False,
    ) -> None:
        super().__init__(text)
        self.incompatible = incompatible
        self.name_taken_at = name_taken_at
        self.outdated = outdated


class StorageError(DynamoError):
    """A disk operation failed."""


class CommitFailed(StorageError):
    """A batch was not written to disk, and none of its writes were acknowledged."""


class NoDiskSpace(CommitFailed):
    """A batch exceeded the free disk space, a quota or LMDB's map size. Later batches may fit.

    It is not `definite` by default: the batch's data may have been read and passed on before the
    commit failed. If the store knows that nobody has read it, it calls `if_unused` to get a
    `definite` copy of this error.

    Attributes:
        may_be_logged: the disk filled while the batch was written to the log, so a restart may
            still find it there.
    """

    may_be_logged = False


def if_unused(error: StorageError | None) -> StorageError | None:
    """The error to report for a failed commit whose data nobody has read.

    A `NoDiskSpace` is returned as a `definite` copy, unless the batch may be in the log. Any other
    error, or None, is returned unchanged.
    """
    if type(error) is not NoDiskSpace or error.may_be_logged:
        return error
    refusal = NoDiskSpace(*error.args)  # copy it: all writes of a group commit share `error`
    refusal.definite = True
    return refusal


class HintsFull(StorageError):
    """There is no room for another hint. Nothing was stored."""

    definite = True


class Corrupted(StorageError):
    """A stored record does not match its checksum. It is never returned."""


class RequestError(DynamoError):
    """A request failed.

    Attributes:
        acks: The number of nodes that acknowledged the write even though the request failed.
        explanation: For an error about a quorum, the parameter involved and what to change.
            For that or a timeout, also any slow link that may have caused it. For an invalid
            update of a data type, the accepted forms.
    """

    acks: int = 0
    explanation: str = ""


class BadRequest(RequestError):
    """The client or the server found that the request is invalid."""

    definite = True


class UnknownBucketType(BadRequest):
    """The bucket type does not exist, or is not active."""

    def __init__(self, bucket_type: bytes) -> None:
        super().__init__(f"Unknown bucket type: {bucket_type.decode('utf-8', 'surrogateescape')}")


class TypeNotEmpty(BadRequest):
    """A bucket type cannot be removed, because it has keys or is shared with another region."""


class UnknownUser(BadRequest):
    """There is no user with this name."""


class QuorumTooLarge(BadRequest):
    """The request's quorum is larger than the bucket's replica count."""


class ConditionFailed(BadRequest):
    """The condition of a put or delete does not hold.

    Attributes:
        is_modified: The check that failed is `Condition.if_not_modified`.
        is_from_stand_ins: Only stand-ins responded, so the primaries may store a different value.
        is_consistent: The bucket is consistent, so the write may have had an implicit condition.
        is_stale: The request named a version that is not the current one.
    """

    def __init__(
        self,
        *,
        is_modified: bool = False,
        is_from_stand_ins: bool = False,
        is_consistent: bool = False,
        is_stale: bool = False,
    ) -> None:
        cause = "the condition does not hold"
        if is_stale:
            cause += " (the request does not name the key's current version)"
        elif is_consistent:
            cause += " (in a consistent bucket, a put without a version can only create a key)"
        super().__init__(f"{cause}: read the key, and write with its current context or ETag")
        self.is_consistent = is_consistent
        self.is_modified = is_modified
        self.is_stale = is_stale
        self.is_from_stand_ins = is_from_stand_ins


class NotPresent(BadRequest):
    """A removal without a context names a member or field that does not exist.

    Attributes:
        is_from_stand_ins: No primary responded, so the member or field may still exist.
    """

    is_from_stand_ins = False


class NotAtomic(BadRequest):
    """The keys cannot be part of one transaction, although each could be used by itself."""


class ScriptNeedsKeys(BadRequest):
    """A script that ran at its one declared key has named another, and so needs a transaction."""


class AttemptRejected(BadRequest):
    """An attempt of a retryable write cannot be applied safely.

    `definite` describes only this copy of the request. Another copy may have taken effect.
    """


class IdempotencyKeyReused(BadRequest):
    """The idempotency key was already used for a different request."""


class ObjectTooLarge(BadRequest):
    """The object is larger than the `object_bytes_max` setting allows."""


class TooManySiblings(BadRequest):
    """A key or a hint would exceed `siblings_max` or `siblings_bytes_max`."""


class AccessRefused(RequestError):
    """The caller is not permitted to make this request."""

    definite = True


class InsecureConnection(AccessRefused):
    """Authentication is required, but the connection is neither encrypted nor local."""


class NotLoggedIn(AccessRefused):
    """The username or password is missing or incorrect."""


class PermissionDenied(AccessRefused):
    """The user lacks a grant."""


class TooManyRequests(AccessRefused):
    """A user reached a rate limit, or too many incorrect passwords were sent."""

    def __init__(self, text: str, retry_after_s: float) -> None:
        super().__init__(text)
        self.retry_after_s = retry_after_s


class LevelTooLow(RequestError):
    """The request needs a higher feature level than the cluster has, or than a node supports."""

    definite = True


class NotReady(RequestError):
    """The node has not joined its cluster yet."""

    definite = True


class ChunksMissing(NotReady):
    """Chunks of a large collection are missing or damaged on this node."""

    def __init__(
        self,
        message: str = "part of this large collection has not reached this node yet; try again",
        *,
        ids: tuple[bytes, ...] = (),
    ) -> None:
        super().__init__(message)
        self.ids = ids


class StaleEpoch(RequestError):
    """The request was routed by an old placement (epoch), and the key's replicas have changed."""

    definite = True


class UnknownEpoch(RequestError):
    """The request was routed by a newer placement (epoch) than the receiving node knows."""

    definite = True


class BallotTooLow(RequestError):
    """A replica rejected a read or write, because it has promised a higher Paxos ballot.

    Attributes:
        node: The replica, if known.
    """

    definite = True

    def __init__(self, text: str = "the key's coordinator is changing", node: str = "") -> None:
        super().__init__(text)
        self.node = node


class Overtaken(RequestError):
    """An overwrite was not stored, because a later write may have overtaken it.

    The node that can see the overwrite's client handles it (`core/objects/late_writes.py`).
    """

    definite = True


class Overloaded(RequestError):
    """A limit was reached, so the request was not attempted."""

    definite = True


class QuorumError(RequestError):
    """Too few replicas were reachable, or responded in time, to meet the quorum.

    Attributes:
        what: The requirement that was not met: `R`, `PR`, `W`, `PW`, `DW` or `node_confirms`.
        needed: The number of responses required.
        got: The number of responses that counted towards the requirement.
        definite: True if the request had no effect, for example because no replica was asked to
            store anything.
        reason: The errors reported by the replicas that failed, if known.
    """

    reason: str = ""
    _plain_text: str = ""

    def __init__(self, what: str, *, needed: int, got: int, definite: bool, acks: int = 0) -> None:
        super().__init__(f"{what}-value unsatisfied: {got}/{needed}")
        self.what = what
        self.needed = needed
        self.got = got
        self.definite = definite
        self.acks = acks

    def __str__(self) -> str:
        if not self._plain_text:
            return super().__str__()
        cause, colon, remedy = self._plain_text.partition(": ")
        return f"{cause} ({super().__str__()}){colon}{remedy}"


def in_plain_words(error: QuorumError, text: str) -> QuorumError:
    """Make the error's message begin with `text`, such as "cause: remedy", instead of Riak's."""
    error._plain_text = text
    return error


def only_stand_ins(missing: str = "the key") -> QuorumError:
    """Make the error for a key that only stand-ins reported as missing.

    It is for requests that must be sure of the key's absence: the primaries may still have the key.
    """
    error = QuorumError("PR", needed=1, got=0, definite=True)
    error.reason = (
        f"only stand-ins responded, and they do not have {missing}; it may still exist, so try"
        " again when one of its primaries is reachable"
    )
    return error


class OutOfSpace(QuorumError):
    """A write did not reach its quorum because nodes are out of disk space.

    `reason` contains the details. The client does not try another endpoint.
    """

    def __str__(self) -> str:
        return super().__str__() if self._plain_text else f"{self.args[0]}; {self.reason}"


def out_of_space(error: QuorumError, reason: str) -> OutOfSpace:
    """Convert a `QuorumError` to an `OutOfSpace` with the same counts and this `reason`."""
    full = OutOfSpace(
        error.what, needed=error.needed, got=error.got, definite=error.definite, acks=error.acks
    )
    full.reason = reason
    return full


class DeadlineExceeded(RequestError):
    """The request timed out.

    The error is `definite` for a read, and for a write that was not sent to any replica.
    """

    def __init__(self, text: str = TIMED_OUT, *, acks: int = 0, definite: bool = False) -> None:
        super().__init__(text)
        self.acks = acks
        self.definite = definite


class TimeoutWithCause(DeadlineExceeded):
    """A timeout whose message gives a specific cause, which clients should show."""


class OutcomeUnknown(RequestError):
    """The write may or may not have been applied: its coordinator failed or could not finish."""
