"""Remembers what a watch has reported, so that it can continue on another connection. Pure.

A new connection repeats the current states, and says nothing about deleted keys in a range. The
repeated states are dropped, and the other keys are read to find out whether they are gone.
"""

from dataclasses import dataclass
from typing import Final

from dynamo.client.values import Found, covers_no_write
from dynamo.client.watches.events import WatchEvent
from dynamo.core.values import Value

FIRST_PAUSE_S: Final = 1.0
PAUSE_S_MAX: Final = 30.0
"""The pause between two reads of a key doubles up to this."""

OUTAGE_PAUSE_S_MAX: Final = 600.0
"""Replaces that limit for a large value that has been read, while some nodes are unreachable."""

LARGE_VALUE_QUORUMS: Final[tuple[dict[str, str], ...]] = (
    {"r": "all", "pr": "all"},
    {"r": "all"},
    {},
)
"""The reads of a large value, best first. Only the first is certain to find the announced one."""

_MISSING: Final = 0


@dataclass(slots=True)
class NeededRead:
    """A key whose state the connection does not provide.

    Attributes:
        is_too_large: the node announced a change without the content. Otherwise, the key was
            reported earlier, and this connection has omitted it or has asked only stand-ins.
        has_result: some read has succeeded.
        better_quorums: those of `LARGE_VALUE_QUORUMS` that are better than every successful read.
    """

    is_too_large: bool
    due_s: float = 0.0
    pause_s: float = FIRST_PAUSE_S
    has_result: bool = False
    better_quorums: tuple[dict[str, str], ...] = LARGE_VALUE_QUORUMS

    def postpone(self, now_s: float, *, is_outage: bool = False) -> None:
        """Plan the next read. With `is_outage`, it is unlikely to help before a node returns."""
        pause_s = min(self.pause_s, OUTAGE_PAUSE_S_MAX if is_outage else PAUSE_S_MAX)
        self.due_s = now_s + pause_s
        self.pause_s = 2 * pause_s


def is_unknown_to_stand_ins(found: Found[Value]) -> bool:
    """Whether only stand-ins responded, and they hold neither a value nor a tombstone."""
    return not (found or found.reached_primary) and covers_no_write(found.context)


class ReportedStates:
    """The keys of one watch, over all its connections.

    Attributes:
        needed_reads: the keys that must be read, until an event or a conclusive read settles them.
        key_errors: why keys cannot be read.
        unreachable: the nodes that the connection's node cannot reach.
        listing_error: why the range cannot be listed.
        has_initial_states: the connection has sent the states of all keys.
    """

    def __init__(self, *, is_range: bool, allow_partial: bool = False) -> None:
        self.needed_reads: dict[bytes, NeededRead] = {}
        self.key_errors: dict[bytes, str] = {}
        self.unreachable: tuple[str, ...] = ()
        self.listing_error: str | None = None
        self.has_initial_states = False
        self._is_range = is_range
        self._allow_partial = allow_partial
        self._fingerprints: dict[bytes, int] = {}
        self._unconfirmed: set[bytes] = set()
        self._from_stand_ins: set[bytes] = set()

    @property
    def is_synced(self) -> bool:
        """Whether every key has been reported, either with its state or with an error."""
        if not self.has_initial_states or self.listing_error is not None:
            return False
        reads = self.needed_reads.items()
        return all(read.has_result or key in self.key_errors for key, read in reads)

    def on_disconnected(self) -> None:
        """Forget everything but the reported states."""
        self.needed_reads.clear()
        self.key_errors.clear()
        self.unreachable = ()
        self.listing_error = None
        self.has_initial_states = False
        self._unconfirmed = set(self._fingerprints)

    def on_event(self, event: WatchEvent) -> Found[Value] | None:
        """Apply an event, and return its state if that must be reported."""
        key = event.key_bytes
        if key is None:
            self._on_notice(event)
            return None
        was_present = key in self._unconfirmed and self._fingerprints[key] != _MISSING
        needs_primary = was_present or not self._allow_partial
        self.needed_reads.pop(key, None)
        if event.error is None:
            self._unconfirmed.discard(key)
        if event.error is not None:
            self.key_errors[key] = event.error
        elif event.too_large:
            self.needed_reads[key] = NeededRead(is_too_large=True)
        elif needs_primary and event.values == [] and is_unknown_to_stand_ins(event.as_found()):
            # Stand-ins do not know the key, which does not show that it is missing.
            self.needed_reads[key] = NeededRead(is_too_large=False)
        elif event.values is not None or event.type is not None:
            found = event.as_found()
            return found if self.record_state(key, found) else None
        return None

    def _on_notice(self, event: WatchEvent) -> None:
        if event.unreachable is not None:
            if set(self.unreachable).difference(event.unreachable):  # a node has returned
                for read in self.needed_reads.values():
                    read.due_s = 0.0
                    read.pause_s = FIRST_PAUSE_S
            self.unreachable = event.unreachable
        elif event.error is not None:
            self.listing_error = event.error
        elif event.synced and event.partial:
            self.listing_error = "only stand-ins could list some keys, so others may be missing"
        elif event.synced:
            self.listing_error = None
            self.has_initial_states = True
            omitted = self._unconfirmed - self.key_errors.keys()
            for key in sorted(omitted):
                self.needed_reads[key] = NeededRead(is_too_large=False)
            self._unconfirmed -= omitted

    def reads_due_at(self, now_s: float) -> list[tuple[bytes, NeededRead]]:
        """The longest overdue reads come first, so that failing keys cannot starve the others."""
        due = [(key, read) for key, read in self.needed_reads.items() if read.due_s <= now_s]
        return sorted(due, key=lambda item: item[1].due_s)

    def record_state(self, key: bytes, found: Found[Value]) -> bool:
        """Remember a state, and return whether it is new, or is newly confirmed by a primary."""
        self.key_errors.pop(key, None)
        fingerprint = hash((found.context, found.siblings)) if found else _MISSING
        reported = self._fingerprints.get(key, _MISSING if self._is_range else None)
        is_new = fingerprint != reported or (found.reached_primary and key in self._from_stand_ins)
        if found.reached_primary:
            self._from_stand_ins.discard(key)
        elif is_new:
            self._from_stand_ins.add(key)
        if found or not self._is_range or key in self._from_stand_ins:
            self._fingerprints[key] = fingerprint
        else:
            self._fingerprints.pop(key, None)
        return is_new
