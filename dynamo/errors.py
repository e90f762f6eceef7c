"""All errors of the store. `definite` means that a failed request certainly had no effect.

    DynamoError
    |-- ConfigError              a setting is wrong
    |-- StartupError             the node cannot start: port in use, foreign directory, ...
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
        |   `-- ObjectTooLarge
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
        `-- OutcomeUnknown       the coordinator was lost, or could not finish the write

A failed write is *definite* only if no replica can have stored it. When in doubt it is not, which
is always safe (Maelstrom has the same rule).
"""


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
    """The node cannot start. The text says why, and names the file or port concerned."""

    definite = True


class NodeRemoved(StartupError):
    """The node has left its cluster or was removed, so no restart helps."""


class CodecError(DynamoError):
    """Bytes cannot be decoded."""

    definite = True


class ProtocolError(CodecError):
    """A peer's bytes break the protocol. Only the connection to that peer is closed."""


class PeerError(DynamoError):
    """A call to a peer got no answer."""


class PeerUnreachable(PeerError):
    """There was no connection, so nothing was sent."""

    definite = True


class PeerLost(PeerError):
    """The connection ended or the deadline passed after sending, so the call may have worked."""


class HandshakeRefused(PeerError):
    """One side refused the other in the handshake. The text has the reason.

    Attributes:
        incompatible: settings, version or data differ, so trying again is pointless.
        name_taken_at: the address of another process with this node's id; "" if that is not the
            reason.
        outdated: the peer remembers a startup of this node that this node's data directory does not
            record. So the directory is a copy, or an older state, of the one the cluster knows.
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
    """The disk failed or refused."""


class CommitFailed(StorageError):
    """A batch did not reach the disk. Nothing of it was acknowledged."""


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
    """A request was not completed.

    Attributes:
        acks: The number of nodes that acknowledged the write, although the request failed.
    """

    acks: int = 0


class BadRequest(RequestError):
    """The request is invalid."""

    definite = True


class UnknownBucketType(BadRequest):
    """The bucket type does not exist, or is not active."""

    def __init__(self, bucket_type: bytes) -> None:
        super().__init__(f"Unknown bucket type: {bucket_type.decode('utf-8', 'surrogateescape')}")


class UnknownUser(BadRequest):
    """There is no user with this name."""


class QuorumTooLarge(BadRequest):
    """The request asks for more replicas than its bucket has."""


class ConditionFailed(BadRequest):
    """The condition of a put or delete does not hold.

    Attributes:
        is_modified: the check that failed is `Condition.if_not_modified`.
        is_from_stand_ins: only stand-ins answered, so the primaries may hold a different value.
        is_consistent: it is a consistent bucket, where a write can have an implicit condition.
    """

    def __init__(
        self,
        *,
        is_modified: bool = False,
        is_from_stand_ins: bool = False,
        is_consistent: bool = False,
    ) -> None:
        cause = "the condition does not hold"
        if is_consistent:
            cause += " (in a consistent bucket, a put that names no version only creates its key)"
        super().__init__(f"{cause}: read the key, and write with its current context or ETag")
        self.is_consistent = is_consistent
        self.is_modified = is_modified
        self.is_from_stand_ins = is_from_stand_ins


class NotPresent(BadRequest):
    """A removal without a context names a member or field that does not exist.

    Attributes:
        is_from_stand_ins: no primary has answered, so the member or field may exist anyway.
    """

    is_from_stand_ins = False


class ObjectTooLarge(BadRequest):
    """The object has more bytes than the setting `object_bytes_max` allows."""


class AccessRefused(RequestError):
    """The caller may not make this request."""

    definite = True


class InsecureConnection(AccessRefused):
    """A login is needed, and the connection is neither encrypted nor local."""


class NotLoggedIn(AccessRefused):
    """The user or the password is missing or wrong."""


class PermissionDenied(AccessRefused):
    """The user lacks a grant."""


class TooManyRequests(AccessRefused):
    """A user's rate limit was reached, or too many passwords were wrong."""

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
    """Chunks of a large collection are not at this node, or are damaged."""

    def __init__(
        self,
        message: str = "a part of this large collection is not at this node yet; try again",
        *,
        ids: tuple[bytes, ...] = (),
    ) -> None:
        super().__init__(message)
        self.ids = ids


class StaleEpoch(RequestError):
    """The request was routed by an old placement (epoch), and the key's replicas have changed."""

    definite = True


class UnknownEpoch(RequestError):
    """The request was routed by a newer placement (epoch) than the asked node knows."""

    definite = True


class BallotTooLow(RequestError):
    """A replica refused a read or write, because it has promised a higher Paxos ballot.

    Attributes:
        node: that replica, if it is known.
    """

    definite = True

    def __init__(self, text: str = "the key's coordinator is changing", node: str = "") -> None:
        super().__init__(text)
        self.node = node


class Overloaded(RequestError):
    """A limit was reached. The request was not tried."""

    definite = True


class QuorumError(RequestError):
    """Too few replicas answered in time, or too few are reachable.

    Attributes:
        what: the requirement that was missed: R, PR, W, PW, DW or node_confirms.
        needed: the number of answers needed.
        got: the number of answers that counted.
        definite: True if no replica was asked to store anything.
        reason: the errors of replicas that failed, if known.
    """

    reason: str = ""

    def __init__(self, what: str, *, needed: int, got: int, definite: bool, acks: int = 0) -> None:
        super().__init__(f"{what}-value unsatisfied: {got}/{needed}")
        self.what = what
        self.needed = needed
        self.got = got
        self.definite = definite
        self.acks = acks


def only_stand_ins() -> QuorumError:
    """Make the error for a key that only stand-ins reported as missing.

    It is for requests that must be sure of the key's absence: the primaries may still have the key.
    """
    error = QuorumError("PR", needed=1, got=0, definite=True)
    error.reason = (
        "only stand-ins answered, and they do not have the key; it may exist anyway, so try again"
        " when one of its primaries can be reached"
    )
    error.add_note(error.reason)
    return error


class OutOfSpace(QuorumError):
    """A write missed its quorum because nodes have no free disk space. `reason` has the details."""

    def __str__(self) -> str:
        return f"{super().__str__()}; {self.reason}"


def out_of_space(error: QuorumError, reason: str) -> OutOfSpace:
    """Convert a `QuorumError` to an `OutOfSpace` with the same counts and this `reason`."""
    full = OutOfSpace(
        error.what, needed=error.needed, got=error.got, definite=error.definite, acks=error.acks
    )
    full.reason = reason
    return full


class DeadlineExceeded(RequestError):
    """The request timed out. The error is definite if nothing was sent to any replica."""

    def __init__(
        self, text: str = "request timed out", *, acks: int = 0, definite: bool = False
    ) -> None:
        super().__init__(text)
        self.acks = acks
        self.definite = definite


class OutcomeUnknown(RequestError):
    """The write may be done or not: its coordinator was lost, or could not finish it."""


# The names that these errors had up to release 0.5.0.
NoRoom = NoDiskSpace
Outranked = BallotTooLow
PlacementPassed = StaleEpoch
PlacementAhead = UnknownEpoch
