"""Formats keys and lists of names for the messages about violations."""

from collections.abc import Sequence


def key_path(place: tuple[str, str]) -> str:
    """`bucket/key`."""
    return "/".join(place)


def join_words(names: Sequence[str]) -> str:
    """`a`, `a and b`, `a, b and c`."""
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)
