"""How much the tests of moves try."""

import os

IS_THOROUGH = bool(os.environ.get("DYNAMO_MOVES_THOROUGH"))
"""Every size of cluster, and ten times as many seeds. It takes some minutes."""


def seeds(usual):
    """The seeds of a random test."""
    return range(usual * 10 if IS_THOROUGH else usual)
