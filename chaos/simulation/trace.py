"""What happened in a simulation, in order, and its digest: same seed, same trace.

Events that a person wants to read (faults, client operations, verdicts) are kept as text; the many
that only have to be equal (each piece of bytes that arrives) go into the digest alone, unless
somebody looks for the first difference between two runs and asks for them too.
"""

import hashlib
import struct
from collections.abc import Callable

_TIME = struct.Struct("d")  # ten times as fast as its text


class Trace:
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
