"""Sizes and seeds for randomized tests.

By default, tests run short searches from fixed seeds. With `--thorough`, they run long searches
from fresh seeds.
"""

from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")

GARBAGE_OBJECTS_MIN = 50_000
"""The garbage collection threshold. At Python's default of 700, collection takes 10% of a run."""


@dataclass
class Search:
    """The search options from the pytest command line.

    Attributes:
        is_thorough: whether `--thorough` was given.
        seed: the first seed for the swarm and the fuzzers, from `--seed`. The default is 1, or a
            time-based seed with `--thorough`.
    """

    is_thorough: bool = False
    seed: int = 1


SEARCH = Search()
"""Set by `conftest.py` before tests are collected."""


def sized(usual: T, *, thorough: T) -> T:
    """Choose a test size, such as a number of keys or rounds, according to `--thorough`."""
    return thorough if SEARCH.is_thorough else usual
