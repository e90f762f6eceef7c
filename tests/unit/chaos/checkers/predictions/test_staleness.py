"""Probabilistically bounded staleness, compared with closed forms and reference tables."""

from collections.abc import Sequence
from math import exp, sqrt

import numpy as np
import pytest

from chaos.checkers.predictions.staleness import (
    NO_TIME,
    ReadDelays,
    Seconds,
    VisibilityCurve,
    WriteDelays,
    simulate_visibility,
)

MS = 1e-3


def _rng() -> np.random.Generator:
    return np.random.default_rng(18)


def _exponential(mean_s: float, seed: int) -> Seconds:
    return np.random.default_rng(seed).exponential(mean_s, 50_000)


def _same(samples: Seconds, count: int = 3) -> Sequence[Seconds]:
    return (samples,) * count


def _wars(r: int, w: int) -> VisibilityCurve:
    fast = _same(_exponential(1 * MS, 1))
    slow = _same(_exponential(10 * MS, 2))
    return simulate_visibility(
        WriteDelays(outward_s=slow, return_s=fast, w=w),
        ReadDelays(outward_s=fast, return_s=fast, r=r),
        _rng(),
        trials=40_000,
    )


@pytest.mark.parametrize(
    ("r", "w", "chances"),
    [
        (1, 1, (0.42, 0.65, 0.78, 0.997)),
        (1, 2, (0.71, 0.83, 0.90, 0.998)),
        (2, 1, (0.76, 0.91, 0.97, 1.0)),
        (2, 2, (1.0, 1.0, 1.0, 1.0)),
    ],
)
def test_model_matches_reference_table(r: int, w: int, chances: tuple[float, ...]) -> None:
    curve = _wars(r, w)
    for after_ms, chance in zip((0, 5, 10, 50), chances, strict=True):
        assert curve.consistent_read_chance(after_ms * MS) == pytest.approx(chance, abs=0.01)


def test_single_replica_consistency_matches_closed_form() -> None:
    slow = _exponential(10 * MS, 3)
    writing = WriteDelays(outward_s=(NO_TIME, slow), return_s=(NO_TIME, slow), w=1)
    reading = ReadDelays(outward_s=(slow, NO_TIME), return_s=(slow, NO_TIME), r=1)
    curve = simulate_visibility(writing, reading, _rng())
    for after_ms in (0, 5, 20):
        expected = 1 - exp(-after_ms / 10)
        error = 4 * max(sqrt(expected * (1 - expected) / curve.trials), 0.002)
        assert curve.consistent_read_chance(after_ms * MS) == pytest.approx(expected, abs=error)


def test_local_read_after_local_write_is_always_consistent() -> None:
    slow = _exponential(10 * MS, 3)
    writing = WriteDelays(outward_s=(NO_TIME, slow, slow), return_s=(NO_TIME, slow, slow), w=1)
    reading = ReadDelays(outward_s=(NO_TIME, slow, slow), return_s=(NO_TIME, slow, slow), r=1)
    assert simulate_visibility(writing, reading, _rng()).consistent_read_chance(0) == 1


def test_client_latency_shortens_staleness_window() -> None:
    slow = np.full(1, 10 * MS)
    writing = WriteDelays(
        outward_s=(NO_TIME, slow), return_s=(NO_TIME, slow), w=1, to_client_s=np.full(1, MS)
    )
    reading = ReadDelays(
        outward_s=(slow, NO_TIME), return_s=(slow, NO_TIME), r=1, from_client_s=np.full(1, 2 * MS)
    )
    curve = simulate_visibility(writing, reading, _rng(), trials=10)
    assert curve.consistent_read_chance(6.9 * MS) == 0
    assert curve.consistent_read_chance(7.1 * MS) == 1


def test_simulation_is_deterministic_for_seed() -> None:
    one, other = _wars(1, 1), _wars(1, 1)
    assert all(
        one.consistent_read_chance(ms * MS) == other.consistent_read_chance(ms * MS)
        for ms in range(50)
    )
