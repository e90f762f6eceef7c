"""What the matrix counts: requests unanswered, stale reads, lost additions; and what may not be."""

import msgspec
import pytest

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.modes import CONSISTENT, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, Outcome, StoredSibling, Trial
from chaos.checkers.recordings.values import TaggedValue
from chaos.experiments.catalogue.matrix import (
    MODES,
    NO_FAULT,
    REGISTERS,
    SCENARIOS,
    SETS,
    Matrix,
    check_set_additions,
    measure_cap_map_points,
)
from chaos.report.sentences import describe_findings
from tests.unit.chaos.checkers.histories import LWW, SIBLINGS, Told, fault, marks
from tests.unit.chaos.experiments.recordings import Cut, recording

SLOPPY = ConsistencyMode(r=1, w=1, sloppy=True)


def element(number: int, *elements: str) -> str:
    return str(TaggedValue(key="k", client="c1", number=number, payload=",".join(elements)))


def sets(*left: str, mode: ConsistencyMode = SIBLINGS) -> Trial:
    """Two additions to a set that did not know of each other; what is left in the end."""
    told = Told(mode=mode)
    for number, name in ((1, "x"), (2, "y")):
        seen = told.read(by=f"c{number}", at=(1.0, 1.1))
        told.add(
            Action.PUT,
            written=element(number, name),
            by=f"c{number}",
            after=seen,
            at=(2.0 + number / 10, 2.05 + number / 10),
        )
    told.ends(
        *(StoredSibling(text=text, modified_at_ms=number) for number, text in enumerate(left))
    )
    made = told.trial()
    return of_workload(made, SETS)


def of_workload(trial: Trial, workload: str) -> Trial:
    own = tuple(msgspec.structs.replace(op, workload=workload) for op in trial.operations)
    return msgspec.structs.replace(trial, operations=own)


def test_additions_that_are_all_there_are_no_loss() -> None:
    trial = sets(element(1, "x"), element(2, "y"))
    outcome = check_set_additions(trial)
    assert outcome.verdict is Verdict.PASS
    assert outcome.checked == 2


def test_a_set_with_siblings_that_lost_an_addition_fails() -> None:
    outcome = check_set_additions(sets(element(2, "y")))
    assert outcome.verdict is Verdict.FAIL
    assert outcome.evidence == (1,)


def test_where_nothing_was_added_nothing_is_proved() -> None:
    assert check_set_additions(of_workload(Told().trial(), SETS)).verdict is Verdict.INVALID


@pytest.mark.parametrize(
    ("mode", "left", "lost"),
    [
        (LWW, (element(2, "y"),), 1),
        (LWW, (element(2, "x", "y"),), 0),
        (SIBLINGS, (element(1, "x"), element(2, "y")), 0),
    ],
)
def test_lost_additions_are_counted(
    mode: ConsistencyMode, left: tuple[str, ...], lost: int
) -> None:
    trial = sets(*left, mode=mode)
    asked = of_workload(sets(*left, mode=mode), REGISTERS).operations[:1]
    both = msgspec.structs.replace(trial, operations=(*trial.operations, renumbered(asked[0], 4)))
    [cost] = [one for one in measure_cap_map_points([both], NO_FAULT) if one.mode == mode.name]
    assert cost.lost == 50 * lost


def renumbered(operation: Operation, index: int) -> Operation:
    return msgspec.structs.replace(operation, index=index)


def registers(mode: ConsistencyMode, *, stale: bool) -> Trial:
    """Reads and writes while a cut is known, half of them unanswered."""
    told = Told(
        mode=mode,
        head={
            "modes": (SIBLINGS, LWW, SLOPPY),
            "faults": (fault("cut", 10.0, 20.0, "n1->n3"),),
            "marks": marks(broken=10.0, settled=12.0, healed=20.0),
        },
    )
    first = told.write("x", at=(1.0, 1.1))
    seen = told.read(first, at=(2.0, 2.1))
    second = told.write("y", after=seen, at=(12.0, 12.1))
    told.read(first if stale else second, at=(13.0, 13.1))
    told.write("z", at=(14.0, 14.1), outcome=Outcome.INFO)
    told.read(at=(15.0, 15.1), outcome=Outcome.INFO)
    return of_workload(told.trial(), REGISTERS)


def test_what_is_stale_and_unanswered_is_counted_while_the_fault_is_known() -> None:
    [cost] = measure_cap_map_points([registers(SLOPPY, stale=True)], "split")
    assert (cost.requests, cost.unavailable) == (4, 50.0)
    assert (cost.mode, cost.fault, cost.stale) == ("sloppy 1/1", "split", 100.0)


def test_the_matrix_is_every_mode_under_every_fault() -> None:
    trials = Matrix().plan_trials(("refuse", "drop", "stall"), 1)
    assert [trial.name for trial in trials] == list(SCENARIOS)
    assert all(set(trial.modes) == {*MODES, CONSISTENT} for trial in trials)
    assert {trial.cut for trial in trials} == {"", "drop"}
    assert len({mode.name for mode in MODES if mode.conflicts is Conflicts.LWW}) == len(MODES) / 2


def test_all_rows_have_their_keys_in_the_same_partitions_which_the_seed_draws() -> None:
    def partitions(seed):
        [plan] = Matrix(["split"], calm=False).plan_trials(("drop",), seed)
        made = [flow.make_workload() for flow in plan.load]
        return {tuple(one.hash_of(key) >> 58 for key in one.keys) for one in made}

    assert sorted(map(len, partitions(1))) == [16, 32]
    assert partitions(1).isdisjoint(partitions(2))


def test_only_a_promised_zero_has_no_interval() -> None:
    [loose] = measure_cap_map_points([registers(SLOPPY, stale=False)], "split")
    [strict] = measure_cap_map_points([registers(SIBLINGS, stale=False)], "split")
    [broken] = measure_cap_map_points([registers(SIBLINGS, stale=True)], "split")
    assert (loose.stale, strict.stale, broken.stale) == (0, 0, 100)
    assert [bool(dot.stale_interval) for dot in (loose, strict, broken)] == [True, False, True]


def test_the_kind_of_cut_is_the_one_that_is_asked_for() -> None:
    assert {trial.cut for trial in Matrix().plan_trials(("stall",), 1)} == {"", "stall"}


def test_the_matrix_may_be_of_some_faults_beside_none() -> None:
    matrix = Matrix(("kill", "split"))
    assert [trial.name for trial in matrix.plan_trials(("drop",), 1)] == ["calm", "split", "kill"]
    assert matrix.command == "dynamo chaos matrix --fault split --fault kill"
    assert Matrix(tuple(SCENARIOS)).command == Matrix().command == "dynamo chaos matrix"


def test_the_matrix_concludes_from_the_trials_that_there_are() -> None:
    split = registers(SLOPPY, stale=True)
    named = msgspec.structs.replace(split, head=msgspec.structs.replace(split.head, name="split"))
    findings = Matrix().conclude(recording(named))
    assert [dot.fault for dot in findings.cap] == ["split 2 | 3"]
    assert [(dot.mode, dot.stale) for dot in findings.cap] == [("sloppy 1/1", 100)]
    assert [one.template for one in findings.observations] == ["{cap}"]


def test_cap_map_includes_failures_before_detection():
    cut = Cut(mode=SLOPPY)
    cut.asks("A", Action.GET, [9, 11], answered=False)
    cut.asks("A", Action.GET, [13, 14, 15])
    findings = Matrix().conclude(recording(of_workload(cut.trial("split"), REGISTERS)))
    [whole], [detected] = findings.cap_whole_fault, findings.cap
    assert (whole.unavailable, detected.unavailable) == (25, 0)
    assert "25 %" in describe_findings(findings)


def test_rounds_have_other_keys_and_narrow_the_intervals():
    first, second = Matrix(["split"], calm=False, rounds=2).plan_trials(["drop"], 1)
    assert first.load[0].make_workload().keys != second.load[0].make_workload().keys
    [one], [four] = (
        measure_cap_map_points([registers(SLOPPY, stale=False)] * n, "split") for n in (1, 4)
    )
    assert (four.requests, four.keys) == (4 * one.requests, 4 * one.keys)
    assert four.stale_interval[1] < one.stale_interval[1]
