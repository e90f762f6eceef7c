"""Decides which idle connection gets the next request. Pure.

Nodes are chosen round-robin. Within a node, the most recently used connection is taken, as in the
pools of HTTP clients: its data is still in the CPU's caches.
"""

from collections import deque
from collections.abc import Hashable
from typing import Generic, TypeVar

_C = TypeVar("_C")


class IdleConnectionPool(Generic[_C]):
    """The idle connections to all nodes."""

    def __init__(self) -> None:
        self._by_node: dict[Hashable, dict[_C, None]] = {}
        self._turns: deque[dict[_C, None]] = deque()

    def __bool__(self) -> bool:
        return any(self._turns)

    def add(self, node: Hashable, connection: _C) -> None:
        """Add a connection that has become idle."""
        if (idle := self._by_node.get(node)) is None:
            idle = self._by_node[node] = {}
            self._turns.append(idle)
        idle[connection] = None

    def discard(self, node: Hashable, connection: _C) -> None:
        """Remove a connection that can take no more requests, if it is in the pool."""
        self._by_node.get(node, {}).pop(connection, None)

    def pop(self) -> _C:
        """Take an idle connection, rotating through the nodes.

        Raises:
            KeyError: none is idle.
        """
        for _ in self._by_node:
            self._turns.rotate()
            if idle := self._turns[0]:
                return idle.popitem()[0]
        raise KeyError("no connection is idle")
