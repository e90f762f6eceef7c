"""The heal storm experiment: recovery completes while clients are served."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RequestOutcome
from chaos.experiments.catalogue.heal_storm import (
    AVAILABLE_DURING_RECOVERY,
    HINTS_DRAIN_UNDER_LOAD,
    SIDES,
    SLOPPY,
    HealStorm,
)
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, measured, rule
from tests.unit.chaos.experiments.recordings import recording


def findings_for(
    *,
    held: float = 100.0,
    left: float = 0.0,
    outcome: RequestOutcome = RequestOutcome.OK,
    took_s: float = 0.02,
) -> Findings:
    """A cut from 2 to 12 s; n1 holds hints when it is healed, and delivers all but those left."""
    history = HistoryBuilder(mode=SLOPPY)
    for number in range(10):
        history.read(at=(1.0 + number / 20, 1.01 + number / 20))
    for number in range(10):
        history.read(at=(13.0 + number / 2, 13.0 + number / 2 + took_s), outcome=outcome)
    history.head = {
        "modes": (SLOPPY,),
        "sides": SIDES,
        "faults": (fault("cut", 2.0, 12.0, "n1->n3"),),
        "marks": marks(warm=0.5, settled=4.0, healed=12.0, quiet=22.5),
    }
    none = {"hints_held": 0.0, "hints_delivered_total": 0.0}
    nothing = dict.fromkeys(("n2", "n3", "n4", "n5"), none)
    history.samples = [
        looked(at_s, **nothing, n1={"hints_held": now, "hints_delivered_total": held - now})
        for at_s, now in ((11.9, held), (12.9, held / 2), (13.9, left), (21.0, left))
    ]
    return HealStorm().conclude(recording(history.trial()))


def test_recovery_under_load_passes() -> None:
    findings = findings_for()
    assert [outcome.verdict for outcome in findings.rules] == [LabVerdict.PASS] * 2
    found = measured(findings)
    assert found["hints_held_at_the_healing"] == 100
    assert found["until_they_were_delivered_s"] is not None


def test_p99_is_compared_with_baseline_before_cut() -> None:
    found = measured(findings_for(took_s=0.05))
    times = found["ratio_of_the_p99s"]
    assert times is not None
    assert round(times) == 5


def test_peak_repair_rate_is_measured() -> None:
    assert measured(findings_for())["most_keys_repaired_in_a_second"] == 50


@pytest.mark.violates("heal_storm.HINTS_DRAIN_UNDER_LOAD")
def test_hints_not_drained_under_load_fail() -> None:
    outcome = rule(findings_for(left=60.0), HINTS_DRAIN_UNDER_LOAD)
    assert outcome.verdict is LabVerdict.FAIL
    assert (outcome.checked, outcome.numbers["left"]) == (100, 60)


def test_partition_without_hints_makes_trial_invalid() -> None:
    assert rule(findings_for(held=0.0), HINTS_DRAIN_UNDER_LOAD).verdict is LabVerdict.INVALID


@pytest.mark.violates("heal_storm.AVAILABLE_DURING_RECOVERY")
def test_failed_requests_during_recovery_fail() -> None:
    outcome = rule(findings_for(outcome=RequestOutcome.FAIL), AVAILABLE_DURING_RECOVERY)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence
