"""The decision table for a replica that has not stored a write (Dynamo 4.6).

`node/requests/writes/quorum_write.py` classifies each failure and carries out the action.
"""

import enum
from typing import Final

EVICTION_RETRIES_MAX: Final = 4
OVERLOAD_RETRIES_MAX: Final = 2
LARGE_OVERLOAD_RETRIES_MAX: Final = 8


class ReplicaFailure(enum.Enum):
    """Why a replica has not stored a write."""

    INVALID = "it rejected the write as invalid, as any other node would"
    NEWER_PLACEMENT = "it knows that the key's replicas have changed"
    OLDER_PLACEMENT = "it could not store the coordinator's placement in time"
    EVICTING = "its disk is full, but eviction is freeing space"
    CATCHING_UP = "it lacks chunks that are being copied to it"
    OVERLOADED = "its write queue is full"
    STRAGGLING = "it has not replied, although other nodes respond promptly"
    OTHER = "any other error, including a timeout or a lost connection"


class QuorumState(enum.Enum):
    """The state of a write's quorum, not counting the replica that has failed."""

    REACHABLE = "the remaining nodes can still meet it"
    SHORT = "it cannot be met without another node"
    REPORTED = "the client already has its response"


class FailureAction(enum.Enum):
    """What the coordinator does about a failed replica."""

    RETRY = "send the write to the same node again"
    USE_STAND_IN = "send it to a stand-in, or keep a hint if there is none"
    KEEP_HINT = "keep a hint on the coordinator, which does not count towards W"
    RESTART = "send the same version to the replicas of the new placement"
    RESEND_UNCOUNTED = "send it again without an epoch, and ignore the reply"
    HEDGE = "also send it to a responsive stand-in, and count whichever replies first"
    RELAY = "also send it to the same node through a responsive one"
    NONE = "send nothing more for this replica"


def choose_action(
    failure: ReplicaFailure,
    quorum: QuorumState,
    *,
    is_stand_in: bool,
    is_covered: bool,
    needs_primaries: bool,
    retries: int,
    has_time: bool,
    is_large: bool = False,
) -> FailureAction:
    """Decide how a write continues after a replica has failed.

    Args:
        failure: what went wrong.
        quorum: the state of the quorum without this replica.
        is_stand_in: the replica is a stand-in rather than a primary.
        is_covered: another node has stored, or is storing, the copy for the same primary.
        needs_primaries: stand-ins cannot make up the quorum, because it is strict or PW is high.
        retries: the number of earlier retries for this kind of failure.
        has_time: the write may still be sent. Later it could resurrect a deleted value whose
            tombstone has been collected.
        is_large: a few writes of this size can fill the queue of a healthy replica.
    """
    is_pending = quorum is not QuorumState.REPORTED
    match failure:
        case ReplicaFailure.NEWER_PLACEMENT if is_pending:
            return FailureAction.RESTART
        case _ if failure is ReplicaFailure.INVALID or not has_time:
            return FailureAction.NONE
        case ReplicaFailure.NEWER_PLACEMENT:
            # New replicas copy the write from the old ones, but a node in both sets copies nothing.
            return FailureAction.RESEND_UNCOUNTED
        case ReplicaFailure.EVICTING if retries < EVICTION_RETRIES_MAX:
            return FailureAction.RETRY
        case ReplicaFailure.CATCHING_UP if is_pending and not is_stand_in:
            return FailureAction.RETRY
        case ReplicaFailure.OVERLOADED if (
            is_pending and is_stand_in and retries < OVERLOAD_RETRIES_MAX
        ):
            # Hints may fill only half of a write queue, so a short burst can overload a stand-in.
            return FailureAction.RETRY
        case ReplicaFailure.OVERLOADED if (
            is_large and quorum is QuorumState.SHORT and retries < LARGE_OVERLOAD_RETRIES_MAX
        ):
            return FailureAction.RETRY
        case _ if is_covered:
            return FailureAction.NONE
        case ReplicaFailure.STRAGGLING if quorum is not QuorumState.SHORT:
            return FailureAction.NONE
        case ReplicaFailure.STRAGGLING if needs_primaries:
            return FailureAction.NONE if is_stand_in else FailureAction.RELAY
        case ReplicaFailure.STRAGGLING:
            return FailureAction.HEDGE
        case ReplicaFailure.OVERLOADED | ReplicaFailure.OLDER_PLACEMENT if (
            quorum is not QuorumState.SHORT
        ):
            # A stand-in adds work, and reads do not ask it while its primary is reachable.
            return FailureAction.KEEP_HINT
        case _:
            return FailureAction.USE_STAND_IN
