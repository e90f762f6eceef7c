"""The lost disk experiment: keys and bytes that anti-entropy transfers."""

import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import STRICT
from chaos.experiments.catalogue.lost_disk import (
    REPAIR_BYTES_ARE_BOUNDED,
    REPAIR_COPIES_ARE_BOUNDED,
    REPAIRED_ONLY_BY_ANTI_ENTROPY,
    VALUE_BYTES,
    LostDisk,
)
from tests.unit.chaos.checkers.histories import PRIMARIES, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, measured, rule
from tests.unit.chaos.experiments.recordings import recording

NODE = PRIMARIES[0]
KEYS = 10


def findings_for(
    *,
    wiped: bool = True,
    pulled: float = 10.0,
    sent_bytes: float = 10.0 * VALUE_BYTES,
    delivered: float = 0.0,
    missed: int = 1,
    equal: bool = True,
) -> Findings:
    """Ten keys live on n1, which is dead from 4 to 5 s; all is equal at 8 s.

    Every node sends 100 bytes a second when there is nothing to mend.
    """
    history = HistoryBuilder(mode=STRICT)
    for number in range(KEYS):
        key = f"k{number}"
        history.ends(history.write("before", key=key, at=(1.0, 1.1)), key=key)
    if not equal:
        history.ends(key="k0", on=[NODE])
    for number in range(missed):
        history.write("after", key=f"k{number}", at=(4.2, 4.3))
    kill = fault("kill", 4.0, 5.0, NODE)
    history.head = {
        "modes": (STRICT,),
        "faults": (kill, fault("wipe", 4.1, 4.1, NODE)) if wiped else (kill,),
        "marks": marks(warm=2.0, healed=5.0, quiet=5.0, converged=8.0),
    }
    nodes = ("n1", "n2", "n3", "n4", "n5")

    def idle(at_s: float) -> dict[str, dict[str, float]]:
        return {node: {"peer_bytes_out_total": 100 * at_s} for node in nodes}

    end = idle(8.0)
    end[NODE] = {
        "os_pid": 2.0,
        "exchange_keys_pulled_total": pulled,
        "peer_bytes_out_total": 300.0,
        "hints_delivered_total": delivered,
    }
    end["n2"]["peer_bytes_out_total"] += sent_bytes
    history.samples = [looked(at_s, **idle(at_s)) for at_s in (2.0, 3.0, 4.0, 5.0)]
    history.samples[-1] = looked(5.0, **{n: f for n, f in idle(5.0).items() if n != NODE})
    history.samples.append(looked(8.0, **end))
    return LostDisk().conclude(recording(history.trial()))


def test_all_keys_are_copied_to_wiped_disk() -> None:
    findings = findings_for()
    assert all(outcome.verdict is LabVerdict.PASS for outcome in findings.rules)
    moved, sent, _ = findings.measurements
    assert (moved.measured, moved.predicted) == (10.0, 10)
    assert sent.measured == 10.0


def test_only_missed_keys_are_copied_to_returning_node() -> None:
    findings = findings_for(wiped=False, pulled=2.0, sent_bytes=2500.0, missed=2)
    assert rule(findings, REPAIR_COPIES_ARE_BOUNDED).verdict is LabVerdict.PASS
    assert (
        rule(findings, REPAIR_COPIES_ARE_BOUNDED).checked,
        measured(findings)["keys_copied"],
    ) == (2, 2)


@pytest.mark.violates("lost_disk.REPAIR_COPIES_ARE_BOUNDED")
@pytest.mark.violates("lost_disk.REPAIR_BYTES_ARE_BOUNDED")
def test_copying_too_many_keys_fails() -> None:
    outcome = rule(findings_for(wiped=False, pulled=10.0, missed=2), REPAIR_COPIES_ARE_BOUNDED)
    assert outcome.verdict is LabVerdict.FAIL
    assert (outcome.checked, outcome.numbers) == (2, {"copies": 10})


def test_sending_too_many_bytes_fails() -> None:
    findings = findings_for(wiped=False, pulled=1.0, sent_bytes=10.0 * VALUE_BYTES, missed=1)
    assert rule(findings, REPAIR_COPIES_ARE_BOUNDED).verdict is LabVerdict.PASS
    assert rule(findings, REPAIR_BYTES_ARE_BOUNDED).verdict is LabVerdict.FAIL


def test_trial_without_divergence_is_invalid() -> None:
    assert (
        rule(findings_for(wiped=False, missed=0), REPAIR_COPIES_ARE_BOUNDED).verdict
        is LabVerdict.INVALID
    )


def test_repair_by_other_means_makes_trial_invalid() -> None:
    outcome = rule(findings_for(pulled=3.0), REPAIR_COPIES_ARE_BOUNDED)
    assert outcome.verdict is LabVerdict.INVALID
    assert (outcome.checked, outcome.numbers) == (10, {"copies": 3})


def test_missing_repair_is_left_to_convergence_rule() -> None:
    assert (
        rule(findings_for(pulled=0.0, equal=False), REPAIR_COPIES_ARE_BOUNDED).verdict
        is LabVerdict.PASS
    )


@pytest.mark.violates("lost_disk.REPAIRED_ONLY_BY_ANTI_ENTROPY")
def test_repair_by_hints_makes_trial_invalid() -> None:
    assert (
        rule(findings_for(delivered=3.0), REPAIRED_ONLY_BY_ANTI_ENTROPY).verdict
        is LabVerdict.INVALID
    )
