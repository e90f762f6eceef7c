"""The hinted handoff experiment: hints survive and are delivered without anti-entropy."""

import pytest

from chaos.checkers.findings import Findings, Measurement
from chaos.checkers.outcomes import LabVerdict
from chaos.experiments.catalogue.hinted_handoff import (
    HINTS_SURVIVE_CRASH,
    HOLDERS_DELIVER_INDEPENDENTLY,
    LEFT,
    REPAIRED_ONLY_BY_HINTS,
    SLOPPY,
    HintedHandoff,
)
from tests.unit.chaos.checkers.histories import HINTS, PRIMARIES, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, rule
from tests.unit.chaos.experiments.recordings import recording

PRIMARY, HOLDER = PRIMARIES[0], "n4"


def findings_for(
    *, delivered: float = 2.0, left: float | None = 0.0, mended: float = 0.0, kept: float = 2.0
) -> Findings:
    """Two keys are written while n1 is dead; n4 keeps a hint of each, dies, and delivers some."""
    history = HistoryBuilder(mode=SLOPPY)
    for key in ("k1", "k2"):
        history.write("before", key=key, at=(1.0, 1.1))
        history.ends(history.write("after", key=key, at=(5.0, 5.1)), key=key)
    history.head = {
        "modes": (SLOPPY,),
        "faults": (
            fault("pause", 1.5, 2.1, PRIMARY),
            fault("kill", 2.0, 12.0, PRIMARY),
            fault("kill", 10.0, 14.0, HOLDER),
        ),
        "marks": marks(warm=0.5, settled=3.0, healed=14.0, quiet=14.0),
        "figures": {} if left is None else {LEFT: left},
        "hints": {**HINTS, "held": 0},
    }
    nothing = {"hints_held": 0.0, "hints_delivered_total": 0.0}
    others = dict.fromkeys(("n1", "n2", "n3", "n5"), nothing)
    history.samples = [
        looked(1.0, **others, n4=nothing),
        looked(9.9, **others, n4={"hints_held": kept, "hints_delivered_total": 0.0}),
        looked(
            15.0,
            **others,
            n4={
                "hints_held": 0.0,
                "hints_delivered_total": delivered,
                "exchange_keys_pulled_total": mended,
            },
        ),
    ]
    return HintedHandoff().conclude(recording(history.trial()))


def held(findings: Findings) -> Measurement:
    return next(figure for figure in findings.measurements if figure.predicted is not None)


def test_predicts_one_hint_per_key_written_during_outage() -> None:
    findings = findings_for()
    assert (held(findings).measured, held(findings).predicted) == (2.0, 2)
    others = {one.rule: one.verdict for one in findings.rules if one.verdict is not LabVerdict.PASS}
    assert others == {
        HOLDERS_DELIVER_INDEPENDENTLY.name: LabVerdict.SKIPPED
    }  # only the killed node held hints


@pytest.mark.violates("hinted_handoff.HINTS_SURVIVE_CRASH")
def test_fewer_hints_than_keys_violate_prediction() -> None:
    assert not held(findings_for(kept=-1.0)).is_as_predicted


def test_losing_hints_when_their_holder_crashes_fails() -> None:
    outcome = rule(findings_for(delivered=1.0), HINTS_SURVIVE_CRASH)
    assert outcome.verdict is LabVerdict.FAIL
    assert (outcome.checked, outcome.numbers) == (2, {"delivered": 1})


def test_trial_is_invalid_if_crashed_node_held_no_hints() -> None:
    assert (
        rule(findings_for(kept=0.0, delivered=0.0), HINTS_SURVIVE_CRASH).verdict
        is LabVerdict.INVALID
    )


@pytest.mark.violates("hinted_handoff.HOLDERS_DELIVER_INDEPENDENTLY")
def test_handoff_blocked_by_another_dead_node_fails() -> None:
    outcome = rule(findings_for(left=3.0), HOLDERS_DELIVER_INDEPENDENTLY)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.numbers == {"undelivered": 3}


def test_missing_hint_count_is_invalid() -> None:
    assert (
        rule(findings_for(left=None), HOLDERS_DELIVER_INDEPENDENTLY).verdict is LabVerdict.INVALID
    )


@pytest.mark.violates("hinted_handoff.REPAIRED_ONLY_BY_HINTS")
def test_repair_by_anti_entropy_makes_trial_invalid() -> None:
    outcome = rule(findings_for(mended=1.0), REPAIRED_ONLY_BY_HINTS)
    assert outcome.verdict is LabVerdict.INVALID
    assert outcome.numbers["by_anti_entropy"] == 1
