"""Numbers and lists of nodes in English."""

from collections.abc import Collection

_NAMED_MAX = 4


def many(count: int, one: str, more: str = "") -> str:
    """A count with the words that follow it: "1 write waits", "2,418 writes wait"."""
    return f"{count:,} {one if count == 1 else more or one + 's'}"


def listed(nodes: Collection[str], what: str = "nodes") -> str:
    """The names of a few nodes, or the number of many."""
    if len(nodes) > _NAMED_MAX:
        return f"{len(nodes)} {what}"
    *first, last = sorted(nodes, key=lambda name: (len(name), name))
    return f"{', '.join(first)} and {last}" if first else last


def subject(nodes: Collection[str], one: str, more: str) -> str:
    """Nodes with their verb: "n3 is down", "n3 and n5 are down"."""
    return f"{listed(nodes)} {one if len(nodes) == 1 else more}"


def them(nodes: Collection[str]) -> str:
    """The pronoun for nodes."""
    return "it" if len(nodes) == 1 else "them"
