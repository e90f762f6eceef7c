"""Numbers and lists of nodes in English."""

from collections.abc import Collection, Iterable
from typing import Protocol, TypeVar

_NAMED_MAX = 4


class _OnMachine(Protocol):
    @property
    def node(self) -> str: ...

    @property
    def machine(self) -> str: ...


_Member = TypeVar("_Member", bound=_OnMachine)


def pluralize(count: int, singular: str, plural: str = "") -> str:
    """A count with the words that follow it: "1 write waits", "2,418 writes wait"."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def list_nodes(nodes: Collection[str], what: str = "nodes") -> str:
    """The names of a few nodes, or the number of many."""
    if len(nodes) > _NAMED_MAX:
        return f"{len(nodes)} {what}"
    *first, last = sorted(nodes, key=lambda name: (len(name), name))
    return f"{', '.join(first)} and {last}" if first else last


def group_by_machine(members: Iterable[_Member]) -> list[_Member]:
    """Reorder members so that each machine's nodes are adjacent, with n2 before n10."""
    machines: dict[str, list[_Member]] = {}
    for member in members:
        machines.setdefault(member.machine or member.node, []).append(member)
    return [
        member
        for mates in machines.values()
        for member in sorted(mates, key=lambda mate: (len(mate.node), mate.node))
    ]


def subject_and_verb(nodes: Collection[str], singular: str, plural: str) -> str:
    """Nodes with their verb: "n3 is down", "n3 and n5 are down"."""
    return f"{list_nodes(nodes)} {singular if len(nodes) == 1 else plural}"


def pronoun_for(nodes: Collection[str]) -> str:
    """The pronoun for nodes."""
    return "it" if len(nodes) == 1 else "them"


def format_speed(bytes_per_s: float) -> str:
    """A transfer rate as rounded text, such as "48.5 kB/s" or "1.2 MB/s"."""
    if bytes_per_s >= 1e6:
        return f"{bytes_per_s / 1e6:.1f} MB/s"
    return f"{bytes_per_s / 1e3:.1f} kB/s"


def format_duration(seconds: float) -> str:
    """A duration as rounded text, such as "45 s", "12 min" or "1.5 h"."""
    if seconds < 90:
        return f"{max(seconds, 1):.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 5400 else f"{seconds / 3600:.1f} h"
