"""One client's watch: the states that it has been shown, and the events that it has not taken."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

from dynamo.api.logins import LoginCredentials
from dynamo.core import watch_limits as limits
from dynamo.core.ids import Bucket, Key, NodeId
from dynamo.core.objects.views import ObjectView
from dynamo.core.watch_limits import EVENT_BYTES_MAX
from dynamo.errors import DynamoError
from dynamo.features.watches.rules.interests import Interest
from dynamo.features.watches.rules.key_states import ShownState

UNSENT_BYTES_MAX: Final = 4 * EVENT_BYTES_MAX
"""Beyond this, a watch remembers only the names of changed keys, and reads them again later."""


class EventRenderer(Protocol):
    """Encodes events for a front end. Watches of a key that want the same form share the result."""

    def state(self, key: Key, view: ObjectView, *, as_json: bool) -> bytes:
        """A key's state, in at most about `EVENT_BYTES_MAX`. `as_json` embeds JSON values."""

    def key_error(self, key: Key, error: DynamoError) -> bytes:
        """Why a key cannot be read."""

    def listing_error(self, error: DynamoError) -> bytes:
        """Why the keys of a range cannot be listed."""

    def synced(self, *, is_partial: bool, is_from_stand_ins: bool) -> bytes:
        """The end of the initial states. If they are partial, some keys may be missing."""

    def status(self, unreachable: Sequence[NodeId]) -> bytes:
        """The nodes that cannot be reached."""

    def ended(self, error: DynamoError) -> bytes:
        """Why the watch ends."""


class UnsentEvents:
    """The size of the events that all watches of a node hold."""

    def __init__(self) -> None:
        self.size_bytes = 0


class Watch:
    """The state of one watch. Keys are encoded, and have no generation tag.

    Attributes:
        as_json: the form of its events; see `EventRenderer.state`.
        shown: the latest state of each key that the client has been or is about to be sent.
        failing: the keys whose latest event is an error.
        has_ended: no further event is added.
    """

    __slots__ = (
        "_all_unsent",
        "_deferred",
        "_notices",
        "_on_room",
        "_synced_event",
        "_unsent",
        "_unsent_bytes",
        "_unsynced",
        "_wake",
        "as_json",
        "bucket",
        "credentials",
        "failing",
        "has_ended",
        "interests",
        "is_range",
        "shown",
    )

    def __init__(
        self,
        bucket: Bucket,
        interests: Sequence[Interest],
        credentials: LoginCredentials | None,
        on_room: Callable[["Watch", Iterable[bytes]], None],
        all_unsent: UnsentEvents,
        *,
        as_json: bool = False,
    ) -> None:
        """`on_room` is called with keys whose events were dropped, once there is room for them."""
        self.bucket = bucket
        self.interests = interests
        self.is_range = interests[0].is_range
        self.credentials = credentials
        self.as_json = as_json
        self.shown: dict[bytes, ShownState] = {}
        self.failing: dict[bytes, None] = {}
        self.has_ended = False
        self._on_room = on_room
        self._all_unsent = all_unsent
        self._unsent: dict[bytes, bytes] = {}
        self._unsent_bytes = 0
        self._deferred: dict[bytes, int] = {}  # the size of each dropped event
        self._notices: dict[str, bytes] = {}
        self._unsynced: dict[bytes, None] = {}
        self._synced_event = b""
        self._wake: asyncio.Future[None] | None = None

    # -- adding events ---------------------------------------------------------------------------

    def offer(self, key: bytes, event: bytes) -> bool:
        """Queue a key's event in place of its earlier one. Returns False if there is no room."""
        added_bytes = len(event) - len(self._unsent.get(key, b""))
        is_full = (
            self._unsent_bytes + added_bytes > UNSENT_BYTES_MAX
            or self._all_unsent.size_bytes + added_bytes > limits.UNSENT_BYTES_MAX
        )
        if is_full and added_bytes > 0 and len(self._unsent) > int(key in self._unsent):
            self._deferred[key] = len(event)
            return False
        self._unsent[key] = event
        self._count_unsent(added_bytes)
        self.mark_current(key)
        self._notify()
        return True

    def _count_unsent(self, added_bytes: int) -> None:
        self._unsent_bytes += added_bytes
        self._all_unsent.size_bytes += added_bytes

    def mark_current(self, key: bytes) -> None:
        """Record that a key needs no further event for the time being."""
        self._deferred.pop(key, None)
        if key in self._unsynced:
            del self._unsynced[key]
            if not self._unsynced:
                self._notify()

    def can_forget(self, key: bytes) -> bool:
        """Whether the client has no value or error of a key, once it has taken its events."""
        shown = self.shown.get(key)
        is_waiting = key in self._deferred or key in self._unsynced or key in self.failing
        return not is_waiting and (shown is None or not shown.state.exists)

    def announce_after(self, keys: Iterable[bytes], synced_event: bytes) -> None:
        """Send an event once these keys have had theirs."""
        self._unsynced.update(dict.fromkeys(keys))
        self._synced_event = synced_event
        self._notify()

    def set_notice(self, kind: str, event: bytes) -> None:
        """Queue an event that is not about one key, in place of an earlier one of its kind."""
        if not self.has_ended:
            self._notices[kind] = event
            self._notify()

    def end(self, event: bytes) -> None:
        """Drop the unsent events, and make this one the last."""
        if not self.has_ended:
            self.close()
            self._synced_event = b""
            self._notices = {"end": event}
            self._notify()

    def close(self) -> None:
        """Drop the unsent events, and accept no others."""
        self.has_ended = True
        self._unsent.clear()
        self._count_unsent(-self._unsent_bytes)

    def _notify(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    # -- taking events ---------------------------------------------------------------------------

    async def take_events(self) -> list[bytes]:
        """Wait for the next events; empty after the last. The heartbeat bounds the wait."""
        while not (events := self._take()) and not self.has_ended:
            self._request_deferred()
            self._wake = asyncio.get_running_loop().create_future()
            await self._wake
        return events

    def _take(self) -> list[bytes]:
        events = list(self._notices.values())
        self._notices.clear()
        size_bytes = 0
        while self._unsent and size_bytes < EVENT_BYTES_MAX:
            events.append(self._unsent.pop(next(iter(self._unsent))))
            size_bytes += len(events[-1])
        self._count_unsent(-size_bytes)
        if self._synced_event and not (self._unsynced or self._unsent):
            events.append(self._synced_event)
            self._synced_event = b""
        return events

    def _request_deferred(self) -> None:
        keys: list[bytes] = []
        size_bytes = 0
        for key, event_bytes in self._deferred.items():
            size_bytes += event_bytes
            if keys and size_bytes > UNSENT_BYTES_MAX:
                break
            keys.append(key)
        if keys:
            self._on_room(self, keys)
