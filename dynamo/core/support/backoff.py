"""Exponential backoff."""


def next_backoff_s(last_s: float, min_s: float, max_s: float) -> float:
    """The pause after a failure: twice the last one, within limits. Pass 0 for the first."""
    return min(max(2 * last_s, min_s), max_s)
