"""The flapping network experiment: limits on reconnects, status changes and hints."""

from collections.abc import Mapping

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Recording, RequestOutcome
from chaos.experiments.catalogue.flapping import FLAPPING_CAUSES_NO_STORM, MODES, FlappingNetwork
from chaos.experiments.catalogue.halves import SIDES
from chaos.experiments.runner.judging import MEASUREMENTS_MATCH_PREDICTIONS, judge_run
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, fault
from tests.unit.chaos.experiments.findings import looked, rule
from tests.unit.chaos.experiments.recordings import named, recording

USUAL = {"peer_dials_total": 8.0, "opinions_changed_total": 4.0, "hints_stored_total": 1.0}


def run(
    counted: Mapping[str, float], *, afterwards: RequestOutcome = RequestOutcome.OK
) -> Recording:
    """Two cuts of two ways in five seconds; each of five nodes counts so much in it."""
    history = HistoryBuilder(mode=MODES[0])
    for at_s in (2.1, 2.2, 2.3, 3.5, 5.0):
        history.write("w", at=(at_s, at_s + 0.01))
    history.write("late", at=(7.5, 7.6), outcome=afterwards)
    ways = ("n1->n3", "n3->n1")
    history.head = {
        "cut": "drop",
        "modes": MODES,
        "sides": SIDES,
        "faults": (fault("cut", 2.0, 3.0, *ways), fault("cut", 4.5, 6.0, *ways)),
    }
    grown = {**dict.fromkeys(USUAL, 0.0), **counted}
    history.samples = [
        looked(
            at_s,
            **{node: {name: USUAL[name] + share * grown[name] for name in USUAL} for node in NODES},
        )
        for at_s, share in ((1.9, 0), (7.0, 1), (9.0, 50))
    ]
    return recording(named(history.trial(), "drop"), experiment="flapping")


def findings_for(**counted: float) -> Findings:
    return FlappingNetwork().conclude(run(counted))


def test_activity_within_limits_passes() -> None:
    findings = findings_for(
        peer_dials_total=3.0, opinions_changed_total=2.0, hints_stored_total=1.0
    )
    outcome = rule(findings, FLAPPING_CAUSES_NO_STORM, "drop")
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.numbers == {
        "dials": 15,
        "changes": 10,
        "hints": 5,
        "dials_max": 50,
        "changes_max": 16,
        "hints_max": 15,
    }


@pytest.mark.parametrize(
    ("name", "number"),
    [
        ("peer_dials_total", "dials"),
        ("opinions_changed_total", "changes"),
        ("hints_stored_total", "hints"),
    ],
)
@pytest.mark.violates("flapping.FLAPPING_CAUSES_NO_STORM")
def test_any_counter_above_limit_fails(name: str, number: str) -> None:
    quiet = {"peer_dials_total": 3.0, "opinions_changed_total": 2.0}
    outcome = rule(findings_for(**{**quiet, name: 100.0}), FLAPPING_CAUSES_NO_STORM, "drop")
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.numbers[number] == 500


def test_trial_without_reconnects_is_invalid() -> None:
    outcome = rule(findings_for(opinions_changed_total=2.0), FLAPPING_CAUSES_NO_STORM, "drop")
    assert outcome.verdict is LabVerdict.INVALID
    assert outcome.numbers["dials"] == 0


def test_failures_after_flapping_ends_violate_prediction() -> None:
    made = run({"peer_dials_total": 3.0}, afterwards=RequestOutcome.INFO)
    [outcome] = [
        r
        for r in judge_run(FlappingNetwork(), made).findings.rules
        if r.rule == MEASUREMENTS_MATCH_PREDICTIONS.name
    ]
    assert outcome.verdict is LabVerdict.FAIL
