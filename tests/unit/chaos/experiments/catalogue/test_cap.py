"""The CAP experiment's rule for requests that reach a minority of their key's primaries."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import KeyPlacement, RequestOutcome
from chaos.experiments.catalogue.cap import MAJORITY, MINORITY, check_minority_fails
from tests.unit.chaos.checkers.histories import FAIL, OK, HistoryBuilder, fault

SIDES = {MINORITY: ("n1", "n4"), MAJORITY: ("n2", "n3", "n5")}


def verdict_of_write(outcome: RequestOutcome, side: str, primaries: str = "n1 n2 n3") -> LabVerdict:
    history = HistoryBuilder(mode=STRICT)
    write = history.write("x", at=(5.0, 5.1), outcome=outcome)
    placement = KeyPlacement(
        bucket=write.bucket, key=write.key, primaries=tuple(primaries.split()), stand_ins=()
    )
    history.head = {
        "faults": (fault("blackhole", 2.0, 10.0, "n1>n3"),),
        "sides": SIDES,
        "placements": (placement,),
    }
    history.operations = [replace(write, side=side)]
    return check_minority_fails(history.trial()).verdict


def test_rejected_strict_write_with_one_primary_passes() -> None:
    assert verdict_of_write(FAIL, MINORITY) is LabVerdict.PASS


@pytest.mark.violates("cap.MINORITY_FAILS")
def test_acknowledged_strict_write_with_one_primary_fails_on_either_side() -> None:
    assert verdict_of_write(OK, MINORITY) is LabVerdict.FAIL
    assert verdict_of_write(OK, MAJORITY, "n1 n4 n5") is LabVerdict.FAIL


def test_write_with_two_primaries_on_the_minority_side_is_not_a_case() -> None:
    assert verdict_of_write(OK, MINORITY, "n1 n4 n5") is LabVerdict.INVALID
