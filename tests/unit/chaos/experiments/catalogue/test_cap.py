"""The CAP experiment's rule for the minority side of a partition."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import Verdict
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import Outcome
from chaos.experiments.catalogue.cap import MINORITY, check_minority_fails
from tests.unit.chaos.checkers.histories import FAIL, OK, HistoryBuilder, fault


def verdict_of_minority_write(outcome: Outcome) -> Verdict:
    history = HistoryBuilder(mode=STRICT)
    history.head = {"faults": (fault("blackhole", 2.0, 10.0, "n1>n3"),)}
    write = history.write("x", at=(5.0, 5.1), outcome=outcome)
    history.operations = [replace(write, side=MINORITY)]
    return check_minority_fails(history.trial()).verdict


def test_rejected_strict_write_on_minority_side_passes() -> None:
    assert verdict_of_minority_write(FAIL) is Verdict.PASS


@pytest.mark.violates("cap.MINORITY_FAILS")
def test_acknowledged_strict_write_on_minority_side_fails() -> None:
    assert verdict_of_minority_write(OK) is Verdict.FAIL
