"""Follows keys over one connection after another, and yields each new state."""

import random
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import replace
from itertools import islice
from typing import Final

from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.errors import Lost, NoAnswer, RateLimited, Unreachable
from dynamo.client.paths import Name, Option, bucket_path, name_bytes
from dynamo.client.requests import ClientRequest, scope_of
from dynamo.client.values import Found
from dynamo.client.watches.reported import NeededRead, ReportedStates
from dynamo.client.watches.status import WatchStatus
from dynamo.client.watches.unread import UnreadEvents
from dynamo.core.values import Value
from dynamo.core.watch_limits import KEYS_MAX
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, QuorumError

FIRST_PAUSE_S: Final = 0.25
PAUSE_S_MAX: Final = 4.0
"""The pause before a reconnect is random, and its upper limit doubles up to this."""

TURN_S: Final = 0.02
"""After yielding events for this long, the watch lets its connection catch up."""

SLOW_RESULT_S: Final = 0.1
"""If the application needs longer for a result, keys are not read ahead of their turn."""

READS_AT_ONCE: Final = 8

READ_PAUSE_S: Final = 5.0
"""After reads that got no response, the watch attends only to its connection for this long.

A value may be too large for a slow link, so such reads do not show that the connection is broken.
"""

_Change = tuple[Name, Found[Value]]


class ReconnectingWatch:
    """One call of `BucketClient.watch`. Its results have no codec."""

    def __init__(
        self,
        requests: BucketRequestSender,
        get: Callable[..., Awaitable[Found[Value]]],
        keys: Name | Iterable[Name] | None,
        bounds: Mapping[str, Name | None],
        on_status: Callable[[WatchStatus], None] | None,
        *,
        allow_partial: bool = False,
    ) -> None:
        """Check the arguments, and connect to nothing yet.

        Raises:
            BadRequest: the keys or the bounds are not valid.
        """
        self._given_names = _names_by_bytes(keys)
        selection: list[Option] = [
            (name, name_bytes(bound)) for name, bound in bounds.items() if bound is not None
        ]
        if bool(self._given_names) == bool(selection):
            raise BadRequest(
                'a watch needs either keys or a prefix or range, such as watch(["a", "b"]),'
                ' watch(prefix="list1/") or watch(start="a", end="b"); an empty prefix selects the'
                " whole bucket"
            )
        options = selection or [("key", key) for key in self._given_names]
        path = f"{bucket_path(requests.bucket)}/watch"
        ends = self._given_names or (bounds.get("start"), bounds.get("end"))
        scope = scope_of(requests.bucket, bounds.get("group"), bounds.get("prefix"), *ends)
        self._request = ClientRequest(method="GET", path=path, options=options, scope=scope)
        self._connections = requests.client_parts.connections
        self._timeout_s = requests.client_parts.timeout_s
        self._get = get
        self._on_status = on_status
        self._reported = ReportedStates(is_range=bool(selection), allow_partial=allow_partial)
        self._status = WatchStatus()
        self._has_connected = False
        self._pause_s = FIRST_PAUSE_S
        self._reads_resume_s = 0.0
        self._due_keys = deque[bytes]()
        self._is_slow = False

    async def changes(self) -> AsyncGenerator[_Change, None]:
        """Yield the current states, and then each new one.

        Raises:
            DynamoError: the first connection failed, a node rejected the watch, or the client was
                closed.
        """
        lifetime = self._connections.lifetime()
        while True:
            async with aclosing(self._follow_connection()) as results:
                async for result in results:
                    if isinstance(result, DynamoError):
                        self._require_open_client(lifetime)
                        await self._pause_after(result)
                    elif result is None:
                        self._report_progress()
                    else:
                        yielded_s = time.monotonic()
                        yield result
                        self._is_slow = time.monotonic() - yielded_s > SLOW_RESULT_S
            self._require_open_client(lifetime)

    async def _follow_connection(self) -> AsyncGenerator[_Change | DynamoError | None, None]:
        """Yield changes, None whenever the status may have changed, and finally an error."""
        unread = UnreadEvents(is_reconnect=self._has_connected)
        request = replace(self._request, endless_reader=unread)
        try:
            async with aclosing(self._connections.stream(request, self._timeout_s)) as turns:
                async for _ in turns:
                    self._has_connected = True
                    turn_end_s = time.monotonic() + TURN_S
                    while time.monotonic() < turn_end_s and (event := unread.take()):
                        found = self._reported.on_event(event)
                        if found is not None and (key := event.key_bytes) is not None:
                            yield self._name_of(key), found
                    async with aclosing(self._read_due_keys(unread)) as changes:
                        async for change in changes:
                            yield change
                    yield None
        except DynamoError as error:
            yield error
        else:
            yield Lost("the node has closed the connection", definite=True)

    def _name_of(self, key: bytes) -> Name:
        return self._given_names.get(key) or key.decode("utf-8", "surrogateescape")

    # -- reconnecting ----------------------------------------------------------------------------

    def _require_open_client(self, lifetime: object) -> None:
        if self._connections.lifetime() is not lifetime:
            raise Unreachable("the client was closed, or the process forked, during a watch")

    async def _pause_after(self, error: DynamoError) -> None:
        """Wait before the next connection, or raise the error if another one would not help."""
        is_rejected = isinstance(error, BadRequest) and not isinstance(error, RateLimited)
        if is_rejected or not self._has_connected:
            raise error
        self._reported.on_disconnected()
        self._reads_resume_s = 0.0
        self._report(WatchStatus(is_reconnecting=True, error=str(error)))
        pause_s = error.retry_after_s if isinstance(error, RateLimited) else 0.0
        await self._connections.sleep(pause_s + random.uniform(0, self._pause_s))
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)

    # -- status ----------------------------------------------------------------------------------

    def _report_progress(self) -> None:
        reported = self._reported
        if reported.has_initial_states:
            self._pause_s = FIRST_PAUSE_S
        if self._on_status is not None:
            errors = {self._name_of(key): text for key, text in reported.key_errors.items()}
            self._report(
                WatchStatus(
                    is_synced=reported.is_synced,
                    unreachable=reported.unreachable,
                    error=reported.listing_error,
                    key_errors=errors,
                )
            )

    def _report(self, status: WatchStatus) -> None:
        if self._on_status is not None and status != self._status:
            self._status = status
            self._on_status(status)

    # -- keys whose states the connection does not provide ---------------------------------------

    async def _read_due_keys(self, unread: UnreadEvents) -> AsyncGenerator[_Change, None]:
        """Read keys until none is due, or until it is the turn of the connection's events."""
        now_s = time.monotonic()
        if now_s < self._reads_resume_s:
            return
        if not self._due_keys:
            self._due_keys.extend(key for key, _ in self._reported.reads_due_at(now_s))
        while batch := self._take_due_reads():
            results = await self._connections.gather(self._read(*item) for item in batch)
            for (key, _), result in zip(batch, results, strict=True):
                if isinstance(result, DynamoError):
                    self._reported.key_errors[key] = str(result)
                elif self._is_slow and len(batch) > 1 and key in unread:
                    continue  # it has changed again while the application was busy
                elif result is not None and self._reported.record_state(key, result):
                    yield self._name_of(key), result
            if all(isinstance(result, Unreachable | Lost | NoAnswer) for result in results):
                self._reads_resume_s = time.monotonic() + READ_PAUSE_S
                return
            if not unread.is_empty:
                return

    def _take_due_reads(self) -> list[tuple[bytes, NeededRead]]:
        batch: list[tuple[bytes, NeededRead]] = []
        while self._due_keys and len(batch) < (1 if self._is_slow else READS_AT_ONCE):
            key = self._due_keys.popleft()
            if needed := self._reported.needed_reads.get(key):
                batch.append((key, needed))
        return batch

    async def _read(self, key: bytes, needed: NeededRead) -> Found[Value] | DynamoError | None:
        """Read a key, and plan another read unless the result is conclusive.

        The node may have seen a large value on a single replica, and does not announce it again.
        The read may also go to a node on the other side of a partition. So only a read from all
        primaries is certain to include it. An omitted key that turns out to exist is read until it
        is gone, or until the connection reports it.
        """
        try:
            if needed.is_too_large:
                found = await self._read_large(key, needed)
                is_conclusive = not needed.better_quorums
            else:
                found = await self._get(key, pr=1)
                is_conclusive = not found
        except DynamoError as error:
            needed.postpone(time.monotonic())
            return error
        needed.has_result = True
        is_outage = needed.is_too_large and bool(self._reported.unreachable)
        needed.postpone(time.monotonic(), is_outage=is_outage)
        if is_conclusive:
            del self._reported.needed_reads[key]
        return found

    async def _read_large(self, key: bytes, needed: NeededRead) -> Found[Value] | None:
        """Read with the best quorum that can be met; None if an earlier read was as good."""
        is_late = False
        for rank, quorum in enumerate(needed.better_quorums):
            if is_late and quorum:
                continue  # other keys wait meanwhile, so only the ordinary read follows a timeout
            try:
                found = await self._get(key, **quorum)
            except (QuorumError, DeadlineExceeded) as error:
                if not quorum:
                    raise
                is_late = isinstance(error, DeadlineExceeded)
            else:
                needed.better_quorums = needed.better_quorums[:rank]
                return found
        return None


def _names_by_bytes(keys: Name | Iterable[Name] | None) -> dict[bytes, Name]:
    if keys is None:
        return {}
    if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
        keys = [keys]
    names = list(islice(keys, KEYS_MAX + 1))
    if len(names) > KEYS_MAX:
        raise BadRequest(f"a watch can name at most {KEYS_MAX} keys; watch a prefix instead")
    return {name_bytes(name): name for name in names}
