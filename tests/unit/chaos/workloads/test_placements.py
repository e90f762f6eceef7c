"""Stratified sampling gives each placement its true share of a small load."""

from collections import Counter
from random import Random

from chaos.experiments.trial.plan import PARTITIONS
from chaos.workloads.placements import StratifiedSampler, select_in_proportion
from chaos.workloads.sizes import CANDIDATE_KEYS

STRATA = {f"k{number}": stratum for number, stratum in enumerate([0] * 6 + [1] * 39 + [2] * 19)}


def test_candidates_cover_the_ring():
    assert CANDIDATE_KEYS == PARTITIONS


def test_selection_keeps_the_share_of_each_stratum():
    assert Counter(select_in_proportion(STRATA, 20).values()) == {0: 2, 1: 12, 2: 6}


def test_each_side_stays_within_one_draw_of_the_true_shares():
    sampler = StratifiedSampler(STRATA)
    rng = Random(1)
    draws = {"A": Counter(), "B": Counter()}
    for side in rng.choices("AB", k=200):
        draws[side][STRATA[sampler.draw(rng, side)]] += 1
        for stratum, size in Counter(STRATA.values()).items():
            assert abs(draws[side][stratum] - draws[side].total() * size / len(STRATA)) < 1


def test_stratum_catches_up_once_its_keys_are_available_again():
    sampler = StratifiedSampler({"busy": 0, "idle": 1})
    rng = Random(1)
    assert {sampler.draw(rng, "A", ["idle"]) for _ in range(3)} == {"idle"}
    assert {sampler.draw(rng, "A") for _ in range(3)} == {"busy"}
