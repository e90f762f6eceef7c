"""How far tests search: a little from fixed seeds, or far from fresh ones (`--thorough`)."""

from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")

GARBAGE_OBJECTS_MIN = 50_000
"""New objects between two garbage collections. With Python's 700 they take a tenth of a run."""


@dataclass
class Search:
    """What the command line asks for.

    Attributes:
        is_thorough: `--thorough` was given.
        seed: where the swarm and the fuzzers begin: `--seed`, else fresh if thorough, else 1.
    """

    is_thorough: bool = False
    seed: int = 1


SEARCH = Search()
"""Set by `conftest.py` before tests are collected."""


def sized(usual: T, *, thorough: T) -> T:
    """A number of keys, rounds or examples, for this run."""
    return thorough if SEARCH.is_thorough else usual
