"""The rule for counters and sets, on synthetic recordings."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, RequestOutcome
from chaos.checkers.rules import datatypes
from chaos.checkers.rules.standard import check_standard_rules
from tests.unit.chaos.experiments.recordings import Cut

OUTCOMES = {
    "acknowledged": RequestOutcome.OK,
    "unknown": RequestOutcome.INFO,
    "failed": RequestOutcome.FAIL,
}


@pytest.mark.parametrize(
    ("datatype", "shown", "verdict"),
    [
        pytest.param(
            Conflicts.COUNTER, (), LabVerdict.FAIL, marks=pytest.mark.violates("datatypes.RULE")
        ),
        (Conflicts.COUNTER, ("1",), LabVerdict.PASS),
        (Conflicts.COUNTER, ("2",), LabVerdict.PASS),
        (Conflicts.COUNTER, ("3",), LabVerdict.FAIL),
        (Conflicts.SET, ("acknowledged",), LabVerdict.PASS),
        (Conflicts.SET, ("acknowledged", "unknown"), LabVerdict.PASS),
        (Conflicts.SET, ("unknown",), LabVerdict.FAIL),
        (Conflicts.SET, ("acknowledged", "failed"), LabVerdict.FAIL),
        (Conflicts.SET, None, LabVerdict.INVALID),
    ],
)
def test_final_value_includes_acked_and_excludes_failed_updates(datatype, shown, verdict):
    cut = Cut(mode=ConsistencyMode(r=2, w=2, sloppy=True, conflicts=datatype))
    cut.asks("A", Action.PUT, [1.0, 2.0, 3.0])
    cut.operations = [
        replace(update, written=name, outcome=outcome)
        for update, (name, outcome) in zip(cut.operations, OUTCOMES.items(), strict=True)
    ]
    read = replace(cut.operations[0], action=Action.GET, written=None, shown=shown)
    trial = replace(cut.trial(), last_reads=() if shown is None else (read,))
    assert {one.rule: one.verdict for one in check_standard_rules(trial)}[
        datatypes.RULE.name
    ] is verdict
