"""How much the tests of moves try."""

from tests.search import SEARCH, sized

IS_THOROUGH = SEARCH.is_thorough
"""Every size of cluster, and ten times as many seeds. It takes some minutes."""


def seeds(usual):
    """The seeds of a random test."""
    return range(sized(usual, thorough=10 * usual))
