"""Chooses subsets of the collected tests: tiers, shards and parameter samples."""

import re
from argparse import ArgumentTypeError
from functools import cache
from pathlib import Path
from zlib import crc32

from tests.search import TURNS

TESTS = Path(__file__).parents[1]

QUICK_FOLDERS = ("chaos", "paper", "simulation", "unit")
"""Their tests are quick unless marked `slow` or `thorough`."""

QUICK_LAB_FOLDERS = (
    "unit/chaos/checkers",
    "unit/chaos/experiments",
    "unit/chaos/report",
    "unit/chaos/workloads",
)
"""The rest of `unit/chaos` is slow, because much of it needs processes or real time."""

CORE_FOLDERS = (
    "paper",
    "unit/core/cluster",
    "unit/core/hints",
    "unit/core/quorums",
    "unit/core/versioning",
    "unit/node/membership",
    "unit/node/requests",
    "unit/node/streaming",
    "unit/node/tombstones",
)
"""All their tests count as marked `core`."""

_CORE_MARKER = b"pytest.mark.core"


def is_in_quick_folder(path):
    if is_in_folders(path, "unit/chaos"):
        return is_in_folders(path, *QUICK_LAB_FOLDERS)
    return is_in_folders(path, *QUICK_FOLDERS)


def find_core_modules():
    """The modules that a plain `pytest` collects. They may import only what `test-core` installs.

    They are found without importing any module, because the others need more packages and time.
    """
    return [
        path
        for path in sorted(TESTS.rglob("test_*.py"))
        if is_in_folders(path, *CORE_FOLDERS) or _CORE_MARKER in path.read_bytes()
    ]


def is_planted_bug_search(path, function):
    """Whether a test checks the swarm itself, by planting a bug and searching for it."""
    is_named_so = function.startswith("test_planted") or "detect" in function
    return is_named_so and is_in_folders(path, "simulation/swarm")


@cache
def is_in_folders(path, *folders):
    return f"{path}/".startswith(tuple(f"{TESTS}/{folder}/" for folder in folders))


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


def spread_sample(cases, count):
    """Choose at most `count` cases at even intervals, beginning with the first."""
    return {cases[number * len(cases) // count] for number in range(count) if cases}


def cases_of_turn(function, cases, turn):
    """The cases of a test function to run: at least one, and each within `TURNS` turns."""
    step = min(TURNS, len(cases))
    return cases[(turn + crc32(function.encode())) % step :: step]
