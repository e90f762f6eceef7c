"""Sizes and seeds for randomized tests.

By default, tests run short searches from fixed seeds. With `--thorough`, they run long searches
from fresh seeds. With `--rotate` as well, the modules take turns to run their long searches.
"""

import sys
from dataclasses import dataclass
from typing import TypeVar
from zlib import crc32

T = TypeVar("T")

TURNS = 7
"""Rotating runs on this many consecutive days cover every case and every large size."""

SEEDS_PER_S = 1000
SEEDS_PER_DAY = 86_400 * SEEDS_PER_S

GARBAGE_OBJECTS_MIN = 50_000
"""The garbage collection threshold. At Python's default of 700, collection takes 10% of a run."""


@dataclass
class Search:
    """The search options from the pytest command line.

    Attributes:
        is_thorough: whether `--thorough` was given.
        is_rotating: whether `--rotate` was given.
        seed: the first seed for the swarm and the fuzzers, from `--seed`. The default is 1, or a
            time-based seed with `--thorough`.
    """

    is_thorough: bool = False
    is_rotating: bool = False
    seed: int = 1

    @property
    def turn(self) -> int:
        """The day of a time-based seed. The seed alone therefore reproduces a rotating run."""
        return self.seed // SEEDS_PER_DAY


SEARCH = Search()
"""Set by `conftest.py` before tests are collected."""


def sized(usual: T, *, thorough: T) -> T:
    """Choose a test size, such as a number of keys or rounds. A module's calls all choose alike."""
    if SEARCH.is_rotating:
        module = sys._getframe(1).f_globals["__name__"]
        if (SEARCH.turn + crc32(module.encode())) % TURNS:
            return usual
    return thorough if SEARCH.is_thorough else usual
