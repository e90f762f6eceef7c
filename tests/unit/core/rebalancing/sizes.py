"""The number of cases that the rebalancing tests try."""

from tests.search import sized

IS_THOROUGH = sized(False, thorough=True)
"""Try every cluster size, and ten times as many seeds. This takes a few minutes."""


def seeds(usual):
    """The seeds of a random test."""
    return range(sized(usual, thorough=10 * usual))
