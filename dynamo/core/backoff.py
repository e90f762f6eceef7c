"""Exponential backoff."""


def next_pause_s(last_s: float, min_s: float, max_s: float) -> float:
    """The pause after a further failure: twice the last one, within limits. The first follows 0."""
    return min(max(2 * last_s, min_s), max_s)
