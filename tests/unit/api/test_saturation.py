"""The saturation signal, computed from the delays of timers."""

import pytest

from dynamo.api.admission import BEAT_S
from dynamo.api.saturation import WINDOW_S, SaturationMeter

LIGHT = (WINDOW_S, 0.001)


def run(*phases, cores=1.0, wait_s=0.0):
    """The meter after phases of a duration and a lag, and whether it ever reported saturation."""
    now_s, has_warned = 1000.0, False
    meter = SaturationMeter(lambda: cores * now_s)
    for duration_s, lag_s in phases:
        end_s = now_s + duration_s
        while now_s < end_s:
            now_s += BEAT_S + lag_s
            meter.record_timer(now_s - lag_s, now_s, wait_s)
            has_warned |= meter.is_saturated
    return meter, has_warned


@pytest.mark.parametrize(
    ("lag_s", "warns"), [(0.0005, False), (0.004, False), (0.006, True), (0.2, True), (1.5, True)]
)
def test_signal_equals_sustained_lag(lag_s, warns):
    meter, has_warned = run((WINDOW_S, lag_s))
    assert (meter.lag_s, has_warned) == (lag_s, warns)


@pytest.mark.parametrize("before", [[], [LIGHT]], ids=["at startup", "later"])
@pytest.mark.parametrize("event", [(12, 0.2), (600, 600)], ids=["burst", "stall"])
def test_single_event_causes_no_warning(before, event):
    _, has_warned = run(*before, event, LIGHT)
    assert not has_warned


def test_warning_clears_after_load_drops():
    meter, has_warned = run((60, 0.2), (WINDOW_S / 2 + 2, 0.001))
    assert (has_warned, meter.is_saturated) == (True, False)


def test_nearly_idle_node_reports_lag_without_warning():
    meter, has_warned = run((5 * WINDOW_S, 0.02), cores=0.05)
    assert (meter.lag_s, has_warned) == (0.02, False)


def test_early_timers_count_as_no_lag():
    meter, _ = run((WINDOW_S, -0.001))
    assert meter.lag_s == 0


@pytest.mark.parametrize(
    ("phase", "wait_s", "expected"),
    [
        pytest.param(LIGHT, 0.2, (True, True), id="lasting queue"),
        pytest.param(LIGHT, 0.02, (False, False), id="short queue"),
        pytest.param((12, 0.001), 0.2, (False, False), id="burst"),
        pytest.param((WINDOW_S, 0.02), 0.2, (True, False), id="queue and lag"),
    ],
)
def test_lasting_queue_is_distinguished_from_lag(phase, wait_s, expected):
    meter, _ = run(phase, wait_s=wait_s)
    assert (meter.is_saturated, meter.is_saturated_by_queues) == expected
