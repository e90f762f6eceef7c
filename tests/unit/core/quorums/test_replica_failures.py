"""Every input of the decision table for replica failures."""

from itertools import product

import pytest

from dynamo.core.quorums.replica_failures import (
    FailureAction,
    QuorumState,
    ReplicaFailure,
    choose_action,
)

RETRY, STAND_IN, HINT, NONE = (
    FailureAction.RETRY,
    FailureAction.USE_STAND_IN,
    FailureAction.KEEP_HINT,
    FailureAction.NONE,
)
BOTH = (False, True)

# The action once no retry applies, for a quorum that is reachable, short or reported.
FINAL_ACTIONS = {
    ReplicaFailure.INVALID: (NONE, NONE, NONE),
    ReplicaFailure.NEWER_PLACEMENT: (
        FailureAction.RESTART,
        FailureAction.RESTART,
        FailureAction.RESEND_UNCOUNTED,
    ),
    ReplicaFailure.OLDER_PLACEMENT: (HINT, STAND_IN, HINT),
    ReplicaFailure.EVICTING: (STAND_IN, STAND_IN, STAND_IN),
    ReplicaFailure.CATCHING_UP: (STAND_IN, STAND_IN, STAND_IN),
    ReplicaFailure.OVERLOADED: (HINT, STAND_IN, HINT),
    ReplicaFailure.STRAGGLING: (NONE, FailureAction.HEDGE, NONE),
    ReplicaFailure.OTHER: (STAND_IN, STAND_IN, STAND_IN),
}
PENDING = (QuorumState.REACHABLE, QuorumState.SHORT)
# Failure, quorum state, whether the replica is a stand-in, and earlier retries.
RETRIED = {
    *product([ReplicaFailure.EVICTING], QuorumState, BOTH, range(4)),
    *product([ReplicaFailure.CATCHING_UP], PENDING, [False], range(6)),
    *product([ReplicaFailure.OVERLOADED], PENDING, [True], range(2)),
}


@pytest.mark.parametrize("failure", ReplicaFailure)
def test_choose_action_matches_the_table_for_every_input(failure):
    final = dict(zip(QuorumState, FINAL_ACTIONS[failure], strict=True))
    for case in product(QuorumState, BOTH, range(6), BOTH, BOTH, BOTH):
        quorum, is_stand_in, retries, is_covered, has_time, needs_primaries = case
        expected = RETRY if (failure, quorum, is_stand_in, retries) in RETRIED else final[quorum]
        if is_covered and expected in (STAND_IN, HINT, FailureAction.HEDGE):
            expected = NONE
        if needs_primaries and expected is FailureAction.HEDGE:
            expected = NONE if is_stand_in else FailureAction.RELAY
        if not has_time and expected is not FailureAction.RESTART:
            expected = NONE
        flags = {"is_stand_in": is_stand_in, "is_covered": is_covered, "has_time": has_time}
        action = choose_action(
            failure, quorum, retries=retries, needs_primaries=needs_primaries, **flags
        )
        assert action is expected, case
