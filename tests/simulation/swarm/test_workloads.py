"""The checks of the workloads in `workloads/` detect planted bugs."""

import pytest

from tests.planted import query_bugs, request_bugs, transaction_bugs
from tests.simulation.swarm.engine.plan import plan_of
from tests.simulation.swarm.engine.trial import assert_detected
from tests.simulation.swarm.parts.faults import Kill, Partition
from tests.simulation.swarm.workloads.appends import ScriptAppends
from tests.simulation.swarm.workloads.chat_rooms import ChatRooms
from tests.simulation.swarm.workloads.jobs import Jobs
from tests.simulation.swarm.workloads.resends import ResentIncrements, ResentObjects
from tests.simulation.swarm.workloads.session_tokens import SessionTokens

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FOUND_BY = {
    transaction_bugs.program_ignores_changes_before_its_locks: (
        "duplicated",
        plan_of(Jobs.using(pause_s=0.02), Partition.using(duration_s=1.0)),
    ),
    transaction_bugs.program_trusts_the_keys_that_it_only_reads: (
        "cycle",
        plan_of(ScriptAppends.using(pause_s=0.02), Partition.using(duration_s=1.0)),
    ),
    request_bugs.witnesses_remember_no_claim: (
        "second effect",
        plan_of(ResentObjects, Kill),
    ),
    request_bugs.claims_have_one_witness: (
        "second effect",
        plan_of(ResentIncrements.using(pause_s=0.05), Kill),
    ),
    query_bugs.groups_ignore_hints: (
        "missing",
        plan_of(
            ChatRooms.using(pause_s=0.3),
            Partition.using(duration_s=20.0, scopes=("half",)),
            nodes=6,
        ),
    ),
    request_bugs.tokens_are_ignored: (
        "stale",
        plan_of(SessionTokens, Partition.using(duration_s=8.0)),
    ),
}
"""For each bug, the rule that it breaks, and a plan in which it does."""


@pytest.mark.parametrize("bug", FOUND_BY, ids=lambda bug: bug.__name__)
def test_planted_bug_is_detected(bug):
    assert_detected(bug, *FOUND_BY[bug])
