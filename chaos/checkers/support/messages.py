"""How the description of a breach names requests, keys and numbers."""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.recordings.recording import Action, Operation

_NOUNS: Final = {Action.GET: "read", Action.PUT: "write"}


def told(operation: Operation, *, timed: bool = True) -> str:
    """Names a request: `write #12 of k7 through n1 at 1.204 s`; 12 is its index."""
    noun = _NOUNS.get(operation.action, operation.action)
    said = f"{noun} #{operation.index} of {operation.key} through {operation.node}"
    return f"{said} at {operation.invoked_s:.3f} s" if timed else said


def at(place: tuple[str, str]) -> str:
    """`bucket/key`."""
    return "/".join(place)


def counted(number: int, noun: str) -> str:
    """`1 read`, `2 reads`."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def listed(names: Sequence[str]) -> str:
    """`a`, `a and b`, `a, b and c`."""
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)
