"""Chooses subsets of the collected tests: tiers, shards and parameter samples."""

import re
from argparse import ArgumentTypeError
from functools import cache
from pathlib import Path

TESTS = Path(__file__).parents[1]

QUICK_FOLDERS = ("chaos", "paper", "simulation", "unit")
"""Their tests are quick unless marked `slow` or `thorough`. The lab's unit tests are all slow."""

CORE_FOLDERS = (
    "chaos",
    "paper",
    "simulation/membership",
    "simulation/rebalancing",
    "simulation/repair",
    "unit/core/cluster",
    "unit/core/quorums",
    "unit/core/versioning",
    "unit/node",
    "unit/storage",
)
"""The folders that test the paper's techniques. A plain `pytest` runs their quick tests."""


@cache
def is_in_folders(path, *folders):
    return any(path.is_relative_to(TESTS / folder) for folder in folders)


def parse_shard(text):
    """Convert `K/N` to a slice that takes every Nth test, which spreads out expensive files."""
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise ArgumentTypeError(f"expected K/N with 1 <= K <= N, such as 3/9, got {text!r}")
    return slice(int(found[1]) - 1, None, int(found[2]))


def sample_combinations(parameters_by_test):
    """Choose a few tests that together use every value of every parameter."""
    values = {
        test: {(name, repr(value)) for name, value in parameters.items()}
        for test, parameters in parameters_by_test.items()
    }
    chosen, missing = set(), set().union(*values.values())
    while missing:
        best = max(values, key=lambda test: len(values[test] & missing))
        chosen.add(best)
        missing -= values[best]
    return chosen
