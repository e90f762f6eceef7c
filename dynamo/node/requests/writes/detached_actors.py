"""Versions of detached writes: writes coordinated by a node that holds no copy of the key.

They happen while no primary can be reached. The coordinator has no state to continue from, so it
uses a new actor for each key. It keeps the state written so far in memory, because the next dot of
an actor must come from a state that has seen all its earlier dots (`core/siblings.py`). Without
this memory, each such write would add an entry to the clock of the key.

The memory is dropped as soon as a node returns. From then on the values may be replaced by writes
that this node does not see, and sending them again would bring them back. The next detached write
of the key uses another actor, which is always safe.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from dynamo.core.codec import decode_siblings, encode_siblings
from dynamo.core.ids import Actor
from dynamo.core.siblings import Siblings

BYTES_MAX = 16 * 2**20

_ENTRY_BYTES = 200
"""Memory per entry besides its key and its state."""


class _DetachedWrites(NamedTuple):
    """The writes of one key that this node has coordinated without holding a copy of it.

    Attributes:
        actor: the actor of their dots.
        state: encoded; without the values if the next write replaces them anyway.
        has_values: whether `state` includes the values.
        is_sent_again: a write that changed nothing has sent this state too.
    """

    actor: Actor
    state: bytes
    has_values: bool
    is_sent_again: bool = False


class DetachedActors:
    """Remembers the writes that this node has coordinated without holding a copy of their key.

    Keys are encoded. When memory runs out, the oldest entries are dropped.
    """

    def __init__(self, draw_actor: Callable[[], Actor], *, bytes_max: int = BYTES_MAX) -> None:
        self._draw_actor = draw_actor
        self._bytes_max = bytes_max
        self._bytes = 0
        self._writes: OrderedDict[bytes, _DetachedWrites] = OrderedDict()

    def __len__(self) -> int:
        return len(self._writes)

    def write(
        self, key: bytes, make_state: Callable[[Siblings, Actor], Siblings], *, replaces_all: bool
    ) -> Siblings:
        """Add a write that this node coordinates without a copy of its key (a *detached* write).

        Args:
            key: encoded.
            make_state: makes the new state from the old one and the actor to use.
            replaces_all: the write replaces all earlier detached writes of the key. The values are
                not kept in memory then, because the next write will replace them too.

        Returns:
            The state to send to the other nodes.
        """
        before = self._writes.get(key)
        if before is None or not (replaces_all or before.has_values):
            # Use a new actor. The old actor's values were not kept in memory, and its next dot
            # would mark them as replaced.
            before = _DetachedWrites(self._draw_actor(), b"", True)
        state, actor = decode_siblings(before.state), before.actor
        after = make_state(state, actor)
        is_sent_again = after.entries.get(actor) == state.entries.get(actor)
        self.forget(key)
        kept = after.supersede(after.seen()) if replaces_all else after
        detached = _DetachedWrites(actor, encode_siblings(kept), not replaces_all, is_sent_again)
        self._writes[key] = detached
        self._bytes += _size(key, detached)
        while self._bytes > self._bytes_max:
            self.forget(next(iter(self._writes)))
        return after

    def take_back(self, key: bytes, state: bytes) -> bool:
        """Drop a write that no node stored. Otherwise the next write would include it.

        Args:
            key: encoded.
            state: the encoded result of `write`.

        Returns:
            False if a node may have stored it, because other detached writes of the key followed.
        """
        detached = self._writes.get(key)
        if detached is None or detached.is_sent_again:
            return False
        if detached.has_values and detached.state != state:
            return False
        self.forget(key)
        return True

    def forget(self, key: bytes) -> None:
        """Drop the writes of a key, because a primary coordinates it again."""
        if key in self._writes:
            self._bytes -= _size(key, self._writes.pop(key))

    def forget_all(self) -> None:
        """Drop all writes, because a node returned that may be a primary of their keys."""
        self._writes.clear()
        self._bytes = 0


def _size(key: bytes, detached: _DetachedWrites) -> int:
    return len(key) + len(detached.state) + _ENTRY_BYTES
