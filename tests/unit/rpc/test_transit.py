"""The estimated sending time of requests: a delayed request must not look new."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.rpc.transit import DRIFT_MAX, WINDOW_S, SendTimeEstimator

HELLO_READ_S = 1000.0

delays_s = st.floats(0, 100)


def test_undelayed_request_has_zero_age() -> None:
    transit = SendTimeEstimator(HELLO_READ_S)
    assert transit.sent_s(HELLO_READ_S + 5.0, 5000) == pytest.approx(HELLO_READ_S + 5.0)


def test_delayed_request_age_is_estimated() -> None:
    transit = SendTimeEstimator(HELLO_READ_S)
    assert transit.sent_s(HELLO_READ_S + 9.0, 5000) == pytest.approx(HELLO_READ_S + 5.0)


def test_request_faster_than_hello_corrects_estimate() -> None:
    transit = SendTimeEstimator(HELLO_READ_S)
    # The hello took 0.8 s longer than this one.
    assert transit.sent_s(HELLO_READ_S + 4.2, 5000) == pytest.approx(HELLO_READ_S + 4.2)
    assert transit.sent_s(HELLO_READ_S + 9.2, 5000) == pytest.approx(HELLO_READ_S + 4.2)


@given(hello_s=st.floats(0, 1), delays=st.lists(delays_s, min_size=1, max_size=50))
def test_age_error_is_bounded_by_hello_latency(hello_s: float, delays: list[float]) -> None:
    transit = SendTimeEstimator(HELLO_READ_S)
    left_s = HELLO_READ_S - hello_s
    came_s = HELLO_READ_S
    # Bytes of one stream arrive in order.
    for number, delay_s in enumerate(delays):
        sent_s = left_s + number * 0.1
        came_s = max(came_s, sent_s + delay_s)
        looks_s = transit.sent_s(came_s, int((sent_s - left_s) * 1000))
        windows = (came_s - HELLO_READ_S) / WINDOW_S
        allowed_s = hello_s + windows * DRIFT_MAX * WINDOW_S
        assert looks_s <= sent_s + allowed_s + 1e-6
        assert looks_s <= came_s


@pytest.mark.parametrize("drift", [0.0002, -0.0002])
def test_clock_drift_does_not_age_requests(drift: float) -> None:
    transit = SendTimeEstimator(HELLO_READ_S)
    day_s = 86_400
    for second in range(0, day_s, 2):
        sender_ms = int(second * (1 - drift) * 1000)
        came_s = HELLO_READ_S + second + 0.001
        assert 0 <= came_s - transit.sent_s(came_s, sender_ms) < 0.02
    # Even after a day, a delayed request looks delayed.
    came_s = HELLO_READ_S + day_s + 30
    assert came_s - transit.sent_s(came_s, int(day_s * (1 - drift) * 1000)) > 29


def test_request_age_stays_accurate_on_persistently_slow_link() -> None:
    transit = SendTimeEstimator(HELLO_READ_S)
    for second in range(100):
        came_s = HELLO_READ_S + second + 5.0
        age_s = came_s - transit.sent_s(came_s, second * 1000)
    assert age_s == pytest.approx(5.0, abs=0.11)
