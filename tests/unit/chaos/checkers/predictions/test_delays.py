"""The formula for in-order delivery with jitter, compared with a simulated stream."""

from random import Random

import pytest

from chaos.checkers.predictions.delays import median_delay_ms, percent_within_delay


def lateness_ms(rate_hz: float, chunks: int = 20_000) -> list[float]:
    """What a delay of 200±100 ms does to a stream, chunk by chunk."""
    rng, now_ms, free_ms, found = Random(1), 0.0, 0.0, []
    for _ in range(chunks):
        now_ms += rng.expovariate(rate_hz / 1000)
        free_ms = max(free_ms, now_ms + rng.uniform(100, 300))
        found.append(free_ms - now_ms)
    return sorted(found)


@pytest.mark.parametrize("rate_hz", [1, 10, 50, 200])
def test_median_delay_matches_simulated_stream(rate_hz: float) -> None:
    seen = lateness_ms(rate_hz)
    assert median_delay_ms(200, 100, rate_hz) == pytest.approx(seen[len(seen) // 2], abs=5)


@pytest.mark.parametrize("late_ms", [120, 180, 240, 290])
def test_percent_within_delay_matches_simulated_stream(late_ms: float) -> None:
    seen = lateness_ms(50)
    share = 100 * sum(each <= late_ms for each in seen) / len(seen)
    assert percent_within_delay(late_ms, 200, 100, 50) == pytest.approx(share, abs=1.5)


def test_median_delay_equals_latency_at_low_rate() -> None:
    assert median_delay_ms(200, 100, 0.001) == pytest.approx(200, abs=0.5)


def test_delay_is_bounded_by_jitter_range() -> None:
    assert percent_within_delay(99, 200, 100, 10) == 0
    assert percent_within_delay(300, 200, 100, 10) == 100
