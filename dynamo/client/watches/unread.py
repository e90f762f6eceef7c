"""Holds the events that have arrived on a connection, until the application is ready for them."""

import threading
from collections import OrderedDict
from typing import Final

from dynamo.client.watches.events import WatchEvent, WatchEventParser

STATES_BYTES_MAX = 16 * 2**20
"""Beyond this, only the name of a changed key is kept, and the key is read when its turn comes."""

BYTES_MAX = 32 * 2**20
"""At this size, the client stops reading until the application has taken some events."""

_ENTRY_BYTES: Final = 512
"""The memory that an event needs besides its text."""

_STATUS: Final = "status"
_LISTING: Final = "listing"


class UnreadEvents:
    """The latest event of each key, in the order in which the keys began to wait.

    This is an `EndlessReader`. A `SyncClient` adds and takes events in different threads.
    """

    def __init__(self, *, is_reconnect: bool) -> None:
        self.is_reconnect = is_reconnect
        self._parser = WatchEventParser()
        self._lock = threading.Lock()
        self._events: OrderedDict[bytes | str, tuple[WatchEvent, int]] = OrderedDict()
        self._size_bytes = 0

    def __contains__(self, key: bytes) -> bool:
        return key in self._events

    @property
    def is_empty(self) -> bool:
        """Whether all events have been taken."""
        return not self._events

    @property
    def is_full(self) -> bool:
        """Whether even the names of keys need too much memory."""
        return self._size_bytes >= BYTES_MAX

    def feed(self, chunk: bytes) -> None:
        """Add a chunk of the response.

        Raises:
            DynamoError: the node has ended the watch, or an event is malformed.
        """
        for event, size_bytes in self._parser.feed(chunk):
            if event.ended:
                raise event.as_error()
            with self._lock:
                self._add(event, size_bytes)

    def take(self) -> WatchEvent | None:
        """Remove and return the next event, if there is one."""
        with self._lock:
            if not self._events:
                return None
            _, (event, size_bytes) = self._events.popitem(last=False)
            self._size_bytes -= size_bytes
            return event

    def _add(self, event: WatchEvent, size_bytes: int) -> None:
        slot = _slot_of(event)
        if slot is None:
            return
        if slot in self._events:
            self._size_bytes -= self._events[slot][1]
        has_content = bool(event.values) or event.type is not None
        if has_content and self._size_bytes + size_bytes > STATES_BYTES_MAX:
            event = WatchEvent(key=event.key, key_base64=event.key_base64, too_large=True)
            size_bytes = 2 * len(slot)
        self._events[slot] = (event, size_bytes + _ENTRY_BYTES)
        self._size_bytes += size_bytes + _ENTRY_BYTES
        if isinstance(slot, str):
            # A partition is reported at once, whereas `synced` must follow the states before it.
            self._events.move_to_end(slot, last=slot == _LISTING)


def _slot_of(event: WatchEvent) -> bytes | str | None:
    """What an event has in common with those that it replaces; None for an unknown kind."""
    if (key := event.key_bytes) is not None:
        return key
    if event.unreachable is not None:
        return _STATUS
    return _LISTING if event.synced or event.error is not None else None
