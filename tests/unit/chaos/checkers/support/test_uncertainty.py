"""Confidence intervals of proportions, including outcomes that are correlated by key."""

from random import Random

import pytest

from chaos.checkers.support.uncertainty import estimate_proportion

ROUNDS = 300


@pytest.mark.parametrize("keys", [8, 32])
@pytest.mark.parametrize(
    "chances", [[0.4], [0.4, 0.6], [0, 1], [0] * 9 + [0.4], [0] + [1] * 9], ids=str
)
def test_interval_has_95_percent_coverage(chances, keys):
    rng, inside = Random(1), 0
    for _ in range(ROUNDS):
        drawn = rng.choices(chances, k=keys)
        asked = rng.choices(range(keys), k=4 * keys)
        low, high = estimate_proportion((key, rng.random() < drawn[key]) for key in asked).interval
        inside += low <= 100 * sum(chances) / len(chances) <= high
    assert inside / ROUNDS >= 0.94


def test_repeated_requests_for_same_keys_do_not_narrow_interval():
    few, many = ([(key, key < 5) for key in range(10)] * times for times in (1, 100))
    assert estimate_proportion(many).interval == pytest.approx(estimate_proportion(few).interval)


def test_one_failure_does_not_lower_the_upper_bound():
    none, one = ([(n % 16, n < failures) for n in range(64)] for failures in (0, 1))
    assert estimate_proportion(one).interval[1] >= estimate_proportion(none).interval[1]


def test_more_keys_narrow_interval():
    low, high = estimate_proportion((key, key % 2 == 0) for key in range(1000)).interval
    assert 46 < low < 50 < high < 54


@pytest.mark.parametrize("outcomes", [[], [("k", False)] * 100])
def test_single_key_gives_interval_from_0_to_100_percent(outcomes):
    assert estimate_proportion(outcomes) == (0, (0, 100))
