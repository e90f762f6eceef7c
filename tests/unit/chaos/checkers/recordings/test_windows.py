"""Time windows of a trial, derived from its faults and their detection time."""

from collections.abc import Sequence

import msgspec
import pytest

from chaos.checkers.recordings.recording import RecordedFault, TimeBounds, Trial, TrialEvent
from chaos.checkers.recordings.windows import (
    Window,
    detected_fault_window,
    fault_free_window,
    fault_window,
    undetected_fault_window,
)
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks


def trial(*faults: RecordedFault, marked: Sequence[TrialEvent] = ()) -> Trial:
    return HistoryBuilder(head={"faults": faults, "marks": marked, "duration_s": 30.0}).trial()


def edged(began: tuple[float, float], ended: tuple[float, float] | None) -> RecordedFault:
    return RecordedFault(
        kind="cut",
        description="cut",
        targets=("n1->n2",),
        began=TimeBounds(from_s=began[0], until_s=began[1]),
        ended=None if ended is None else TimeBounds(from_s=ended[0], until_s=ended[1]),
    )


def test_trial_without_faults_has_only_fault_free_window() -> None:
    calm = trial()
    assert fault_free_window(calm) == Window(0.0, 30.0)
    assert (fault_window(calm), detected_fault_window(calm), undetected_fault_window(calm)) == (
        None,
        None,
        None,
    )


def test_fault_window_excludes_injection_and_healing() -> None:
    assert fault_window(trial(edged((4.0, 4.2), (9.0, 9.3)))) == Window(4.2, 9.0)


def test_fault_free_window_ends_when_injection_begins() -> None:
    assert fault_free_window(trial(edged((4.0, 4.2), (9.0, 9.3)))) == Window(0.0, 4.0)


def test_fault_window_spans_overlapping_faults() -> None:
    overlapping = trial(fault("cut", 4, 9), fault("kill", 6, 12), fault("pause", 7, 8))
    assert fault_window(overlapping) == Window(4, 12)


@pytest.mark.parametrize("others", [(), (fault("kill", 6, 8),)])
def test_unhealed_fault_window_lasts_until_trial_end(
    others: tuple[RecordedFault, ...],
) -> None:
    assert fault_window(trial(fault("cut", 4, None), *others)) == Window(4, 30.0)


def test_detected_fault_window_starts_when_peer_status_settles() -> None:
    known = trial(fault("cut", 4, 9), marked=marks(broken=4.0, settled=5.5, healed=9.0))
    assert detected_fault_window(known) == Window(5.5, 9)
    assert undetected_fault_window(known) == Window(4, 5.5)


def test_detection_windows_are_none_without_settled_mark() -> None:
    unknown = trial(fault("cut", 4, 9), marked=marks(broken=4.0, healed=9.0))
    assert (detected_fault_window(unknown), undetected_fault_window(unknown)) == (None, None)


def test_window_selects_operations_by_invocation_time() -> None:
    history = HistoryBuilder()
    for at_s in (3.9, 4.0, 8.99, 9.0):
        history.write("x", at=(at_s, 20.0))
    late = [msgspec.structs.replace(op, intended_s=1.0) for op in history.operations]
    history.operations = late
    assert [op.invoked_s for op in Window(4.0, 9.0).select(history.trial())] == [4.0, 8.99]
