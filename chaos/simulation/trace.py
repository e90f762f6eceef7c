"""The ordered event log of a simulation, and its digest. The same seed gives the same trace.

Events that are useful to a reader (faults, client operations, check results) are kept as text.
Frequent events, such as each arrival of bytes, only update the digest. With `keep_all` they are
kept as text too, which helps to find the first difference between two runs.
"""

import hashlib
import struct
from collections.abc import Callable

_TIME = struct.Struct("d")  # packing a time is ten times as fast as formatting it


class EventTrace:
    """Events with their virtual times.

    Attributes:
        events: time in seconds and text, in order.
    """

    def __init__(self, now_s: Callable[[], float], *, keep_all: bool = False) -> None:
        self.events: list[tuple[float, str]] = []
        self._now_s = now_s
        self._keep_all = keep_all
        self._hash = hashlib.blake2b(digest_size=16)

    def note_readable_event(self, text: str) -> None:
        """Record an event as readable text, and add it to the digest."""
        now_s = self._now_s()
        self.events.append((now_s, text))
        self._hash.update(f"{now_s!r} {text}\n".encode())

    def add_to_digest(self, text: str) -> None:
        """Add a frequent event to the digest. Its text is kept only with `keep_all`."""
        if self._keep_all:
            self.note_readable_event(text)
        else:
            self._hash.update(_TIME.pack(self._now_s()) + text.encode())

    def digest(self) -> str:
        """The hash of all events so far."""
        return self._hash.hexdigest()

    def __str__(self) -> str:
        return "\n".join(f"{now_s:10.6f}  {text}" for now_s, text in self.events)
