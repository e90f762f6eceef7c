"""The soak's recovery rule, findings and plan options."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RequestOutcome, Trial
from chaos.experiments.catalogue.index import find_experiments
from chaos.experiments.catalogue.soak import AVAILABLE_AFTER_HEALING, Soak, check_recovery
from chaos.experiments.catalogue.soak_plan import ROUND_S
from chaos.faults.links import CutKind
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import observed, rows
from tests.unit.chaos.experiments.recordings import recording


def trial(*, answered: int, refused: int, healed_s: float = 24.0) -> Trial:
    """Requests in the last two seconds of a load that ended at 30 s."""
    head: dict[str, object] = {
        "faults": (fault("kill", 10.0, healed_s, "n1"), fault("cut", 12.0, 20.0, "n1->n2")),
        "marks": marks(broken=10.0, healed=healed_s, quiet=30.0),
    }
    history = HistoryBuilder(head=head)
    for number in range(answered):
        history.read(at=(28.0 + number / 1000, 28.1 + number / 1000))
    for number in range(refused):
        history.read(at=(29.0 + number / 1000, 29.1 + number / 1000), outcome=RequestOutcome.INFO)
    return history.trial()


def test_recovered_cluster_passes() -> None:
    outcome = check_recovery(trial(answered=98, refused=2))
    assert (outcome.rule, outcome.verdict) == (AVAILABLE_AFTER_HEALING.name, LabVerdict.PASS)
    assert (outcome.checked, outcome.numbers["answered_percent"]) == (100, 98)


@pytest.mark.violates("soak.AVAILABLE_AFTER_HEALING")
def test_unrecovered_cluster_fails_with_evidence() -> None:
    outcome = check_recovery(trial(answered=90, refused=10))
    assert outcome.verdict is LabVerdict.FAIL
    assert (len(outcome.breaches), outcome.checked) == (10, 100)
    assert outcome.evidence[0] == 90


def test_requests_during_faults_do_not_count_as_recovery() -> None:
    assert (
        check_recovery(trial(answered=90, refused=10, healed_s=29.5)).verdict is LabVerdict.INVALID
    )


def test_trial_without_requests_is_invalid() -> None:
    assert check_recovery(trial(answered=0, refused=0)).verdict is LabVerdict.INVALID


def test_findings_summarize_faults_and_requests() -> None:
    findings = Soak().conclude(recording(trial(answered=98, refused=2)))
    names = "kinds", "answered_percent", "requests", "stale_percent"
    assert observed(findings, *names) == [({"kill": 1, "cut": 1}, 98, 100, 0)]
    assert observed(findings, "time_to_converge_s") == [(2.0,)]
    broken, _, asked = findings.tables
    assert rows(broken) == [
        ("made up", 10, 24, "kill", "kill of n1"),
        ("made up", 12, 20, "cut", "cut of n1->n2"),
    ]
    assert rows(asked) == [("made up", "made up", "strict 3/2/2", 1, 100, 98)]


@pytest.mark.parametrize(
    ("duration_s", "rounds"), [(10, 1), (40, 1), (ROUND_S, 1), (120, 2), (600, 10)]
)
def test_duration_determines_command_line_and_number_of_rounds(
    duration_s: float, rounds: int
) -> None:
    soak = Soak(duration_s)
    assert soak.command == f"dynamo chaos soak --duration-s {duration_s:g}"
    assert len(soak.plan_trials((), 1)) == rounds


def test_soak_uses_requested_cut_kinds() -> None:
    def kinds(*cuts: str) -> set[CutKind]:
        faults = [each.fault for plan in Soak(240).plan_trials(cuts, 3) for each in plan.faults]
        return {fault.how for fault in faults if fault.how}

    assert kinds("stall") == {CutKind.STALL}
    assert kinds("stall", "drop") == {CutKind.STALL, CutKind.DROP}
    assert kinds() == set(CutKind)


def test_findings_do_not_depend_on_soak_duration() -> None:
    [found] = find_experiments("soak")
    assert found.conclude(recording(trial(answered=98, refused=2))) == Soak(40).conclude(
        recording(trial(answered=98, refused=2))
    )
