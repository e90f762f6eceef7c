"""The rule for Redis clients, on synthetic recordings."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, RequestOutcome
from chaos.checkers.rules import redis_clients
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.experiments.recordings import Cut

OK, INFO, FAIL = RequestOutcome.OK, RequestOutcome.INFO, RequestOutcome.FAIL


@pytest.mark.parametrize(
    ("workload", "outcomes", "shown", "holds"),
    [
        ("sessions", (OK, OK), ("second",), True),
        ("sessions", (OK, OK), ("first",), False),
        ("sessions", (OK, INFO), ("first",), True),
        ("sessions", (INFO, OK), ("first",), True),
        ("sessions", (OK, FAIL), ("second",), False),
        ("sessions", (OK, FAIL), (), False),
        ("counters", (OK, INFO), ("2",), True),
        ("counters", (OK, OK), ("1",), False),
        ("counters", (OK, FAIL), ("2",), False),
        ("locks", (OK, FAIL), ("first",), True),
        ("locks", (OK, OK), ("second",), False),
    ],
)
def test_final_read_is_checked_against_outcomes_of_two_writes(workload, outcomes, shown, holds):
    cut = Cut(mode=ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.REDIS))
    cut.asks("A", Action.PUT, [1.0, 2.0])
    cut.operations = [
        replace(write, workload=workload, written=name, outcome=outcome)
        for write, name, outcome in zip(cut.operations, ("first", "second"), outcomes, strict=True)
    ]
    read = replace(cut.operations[0], action=Action.GET, outcome=OK, written=None, shown=shown)
    trial = replace(cut.trial(), last_reads=(replace(read, invoked_s=9.0, returned_s=9.1),))
    verdict = {one.rule: one.verdict for one in check_standard_rules(trial)}[
        redis_clients.RULE.name
    ]
    assert verdict is (LabVerdict.PASS if holds else LabVerdict.FAIL)


@pytest.mark.parametrize(("reply", "holds"), [("1", False), ("2", True), ("3", False)])
def test_increment_reply_includes_earlier_increments(reply, holds):
    cut = Cut(mode=ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.REDIS))
    cut.asks("A", Action.PUT, [1.0, 2.0])
    cut.operations = [
        replace(write, workload="counters", shown=(shown,))
        for write, shown in zip(cut.operations, ("1", reply), strict=True)
    ]
    assert (not redis_clients.check(cut.trial()).breaches) is holds
