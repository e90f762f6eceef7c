"""The matrix experiment: failed requests, stale reads and lost additions per mode."""

import msgspec
import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import CONSISTENT, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import (
    Action,
    Operation,
    RequestOutcome,
    StoredSibling,
    Trial,
)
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
from tests.unit.chaos.checkers.histories import LWW, SIBLINGS, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.recordings import Cut, recording

SLOPPY = ConsistencyMode(r=1, w=1, sloppy=True)


def element(number: int, *elements: str) -> str:
    return str(TaggedValue(key="k", client="c1", number=number, payload=",".join(elements)))


def sets(*left: str, mode: ConsistencyMode = SIBLINGS) -> Trial:
    """Two additions to a set that did not know of each other; what is left in the end."""
    history = HistoryBuilder(mode=mode)
    for number, name in ((1, "x"), (2, "y")):
        seen = history.read(by=f"c{number}", at=(1.0, 1.1))
        history.add(
            Action.PUT,
            written=element(number, name),
            by=f"c{number}",
            after=seen,
            at=(2.0 + number / 10, 2.05 + number / 10),
        )
    history.ends(
        *(StoredSibling(text=text, modified_at_ms=number) for number, text in enumerate(left))
    )
    made = history.trial()
    return of_workload(made, SETS)


def of_workload(trial: Trial, workload: str) -> Trial:
    own = tuple(msgspec.structs.replace(op, workload=workload) for op in trial.operations)
    return msgspec.structs.replace(trial, operations=own)


def test_set_with_all_additions_passes() -> None:
    trial = sets(element(1, "x"), element(2, "y"))
    outcome = check_set_additions(trial)
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.checked == 2


@pytest.mark.violates("additions.NO_ADDITION_IS_LOST")
def test_sibling_set_with_lost_addition_fails() -> None:
    outcome = check_set_additions(sets(element(2, "y")))
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence == (1,)


def test_trial_without_additions_is_invalid() -> None:
    assert (
        check_set_additions(of_workload(HistoryBuilder().trial(), SETS)).verdict
        is LabVerdict.INVALID
    )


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
    history = HistoryBuilder(
        mode=mode,
        head={
            "modes": (SIBLINGS, LWW, SLOPPY),
            "faults": (fault("cut", 10.0, 20.0, "n1->n3"),),
            "marks": marks(broken=10.0, settled=12.0, healed=20.0),
        },
    )
    first = history.write("x", at=(1.0, 1.1))
    seen = history.read(first, at=(2.0, 2.1))
    second = history.write("y", after=seen, at=(12.0, 12.1))
    history.read(first if stale else second, at=(13.0, 13.1))
    history.write("z", at=(14.0, 14.1), outcome=RequestOutcome.INFO)
    history.read(at=(15.0, 15.1), outcome=RequestOutcome.INFO)
    return of_workload(history.trial(), REGISTERS)


def test_cap_point_counts_stale_and_failed_requests_after_detection() -> None:
    [cost] = measure_cap_map_points([registers(SLOPPY, stale=True)], "split")
    assert (cost.requests, cost.unavailable) == (4, 50.0)
    assert (cost.mode, cost.fault, cost.stale) == ("sloppy 3/1/1", "split", 100.0)


def test_matrix_runs_every_mode_under_every_fault() -> None:
    trials = Matrix().plan_trials(("refuse", "drop", "stall"), 1)
    assert [trial.name for trial in trials] == list(SCENARIOS)
    assert all(set(trial.modes) == {*MODES, CONSISTENT} for trial in trials)
    assert {trial.cut for trial in trials} == {"", "drop"}
    assert len({mode.name for mode in MODES if mode.conflicts is Conflicts.LWW}) == len(MODES) / 2


def test_all_modes_use_same_seeded_partitions() -> None:
    def partitions(seed):
        [plan] = Matrix(["split"], calm=False).plan_trials(("drop",), seed)
        made = [flow.make_workload() for flow in plan.load]
        return {tuple(one.hash_of(key) >> 58 for key in one.keys) for one in made}

    assert sorted(map(len, partitions(1))) == [16, 32]
    assert partitions(1).isdisjoint(partitions(2))


def test_confidence_interval_is_omitted_only_if_stale_reads_are_impossible() -> None:
    [loose] = measure_cap_map_points([registers(SLOPPY, stale=False)], "split")
    [strict] = measure_cap_map_points([registers(SIBLINGS, stale=False)], "split")
    [broken] = measure_cap_map_points([registers(SIBLINGS, stale=True)], "split")
    assert (loose.stale, strict.stale, broken.stale) == (0, 0, 100)
    assert [bool(dot.stale_interval) for dot in (loose, strict, broken)] == [True, False, True]


def test_matrix_uses_requested_cut_kind() -> None:
    assert {trial.cut for trial in Matrix().plan_trials(("stall",), 1)} == {"", "stall"}


def test_matrix_with_selected_faults_includes_fault_free_trial() -> None:
    matrix = Matrix(("kill", "split"))
    assert [trial.name for trial in matrix.plan_trials(("drop",), 1)] == ["calm", "split", "kill"]
    assert matrix.command == "dynamo chaos matrix --fault split --fault kill"
    assert Matrix(tuple(SCENARIOS)).command == Matrix().command == "dynamo chaos matrix"


def test_findings_can_be_computed_from_partial_recording() -> None:
    split = registers(SLOPPY, stale=True)
    named = msgspec.structs.replace(split, head=msgspec.structs.replace(split.head, name="split"))
    findings = Matrix().conclude(recording(named))
    assert [dot.fault for dot in findings.cap] == ["network partition 2 | 3"]
    assert [(dot.mode, dot.stale) for dot in findings.cap] == [("sloppy 3/1/1", 100)]
    assert [one.template for one in findings.observations] == ["{cap}"]


def test_cap_map_includes_failures_before_detection():
    cut = Cut(mode=SLOPPY)
    cut.asks("A", Action.GET, [9, 11], answered=False)
    cut.asks("A", Action.GET, [13, 14, 15])
    findings = Matrix().conclude(recording(of_workload(cut.trial("split"), REGISTERS)))
    [whole], [detected] = findings.cap_whole_fault, findings.cap
    assert (whole.unavailable, detected.unavailable) == (25, 0)
    assert "25%" in describe_findings(findings)


def test_extra_rounds_use_new_keys_and_narrow_intervals():
    first, second = Matrix(["split"], calm=False, rounds=2).plan_trials(["drop"], 1)
    assert first.load[0].make_workload().keys != second.load[0].make_workload().keys
    [one], [four] = (
        measure_cap_map_points([registers(SLOPPY, stale=False)] * n, "split") for n in (1, 4)
    )
    assert (four.requests, four.keys) == (4 * one.requests, 4 * one.keys)
    assert four.stale_interval[1] < one.stale_interval[1]


@pytest.mark.parametrize(("rounds", "fault_free"), [(1, 1), (4, 1), (5, 2)])
def test_one_fault_free_trial_runs_per_four_rounds(rounds, fault_free):
    plans = Matrix(["split"], rounds=rounds).plan_trials(["drop"], 1)
    assert [bool(plan.faults) for plan in plans] == [False] * fault_free + [True] * rounds
    assert all(Matrix().is_fault_free(plan.name) != bool(plan.faults) for plan in plans)
