"""Finds out, before a write's first attempt, whether its bucket honours idempotency keys.

Where the keys are not honoured, a retry would be a second write. A write is therefore sent without
a key, and at most once, unless a node has confirmed support.
"""

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import Annotated

import msgspec

from dynamo.client.answers import HttpAnswer, error_code
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.paths import bucket_path
from dynamo.client.requests import ClientRequest
from dynamo.client.retryable.keys import TIME_MS_MAX
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import DynamoError

Send = Callable[[ClientRequest, float], Awaitable[HttpAnswer]]
"""Sends a request with failover, before a deadline on the event loop's clock."""

UNSUPPORTED_S = 10.0
"""How long missing support is cached, and thus how soon a client notices a change of properties."""

_SUPPORTED_S = 600.0  # each refresh also corrects clock drift
_LOOKUP_S = 10.0
_CACHED_MAX = 10_000


class RetryMode(Enum):
    """How a client retries the writes to a bucket."""

    NONE = auto()
    CONSISTENT = auto()
    ORDINARY = auto()


class _Report(msgspec.Struct):
    supported: bool
    consistent: bool
    time_ms: Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]
    window_ms: int = 0


class RetryModes:
    """A cache of each bucket's retry mode. Must be created in a running event loop."""

    def __init__(self, send: Send, on_time: Callable[[int], None], *, retry_writes: bool) -> None:
        self.window_ms = 0
        self._send = send
        self._on_time = on_time
        self._retry_writes = retry_writes
        self._now_s = asyncio.get_running_loop().time
        self._cached: dict[Bucket | bytes, tuple[RetryMode, float]] = {}
        self._lookups: dict[Bucket | bytes, asyncio.Task[None]] = {}

    async def close(self) -> None:
        """Cancel all lookups."""
        await stop_tasks(self._lookups.values())

    def cached_mode(self, bucket: Bucket) -> RetryMode | None:
        """The bucket's mode, or None if it has to be looked up."""
        if (scope := self._scope_of(bucket)) == DEFAULT_BUCKET_TYPE:  # it is never consistent
            return RetryMode.NONE
        cached = self._cached.get(scope)
        return cached[0] if cached and self._now_s() < cached[1] else None

    async def look_up(self, bucket: Bucket, encoded_key: bytes | None, wait_s: float) -> RetryMode:
        """Ask a node, preferably a primary of the key. If that fails, use the last known mode."""
        scope = self._scope_of(bucket)
        if scope not in self._lookups:
            self._lookups[scope] = asyncio.create_task(self._fetch(bucket, encoded_key))
            self._lookups[scope].add_done_callback(lambda _: self._lookups.pop(scope))
        await asyncio.wait([self._lookups[scope]], timeout=wait_s)
        return self._cached[scope][0] if scope in self._cached else RetryMode.NONE

    def forget(self, bucket: Bucket) -> None:
        """Drop a mode that has turned out to be outdated."""
        self._cached.pop(self._scope_of(bucket), None)

    def _scope_of(self, bucket: Bucket) -> Bucket | bytes:
        """Consistency is a property of the type, but support in ordinary buckets is not."""
        return bucket if self._retry_writes else bucket.bucket_type

    async def _fetch(self, bucket: Bucket, encoded_key: bytes | None) -> None:
        path = f"{bucket_path(bucket)}/retries"
        request = ClientRequest(method="GET", path=path, encoded_key=encoded_key)
        try:
            answer = await self._send(request, self._now_s() + _LOOKUP_S)
        except DynamoError:
            return
        if answer.status in (401, 429) or error_code(answer) == ErrorCode.UNKNOWN_BUCKET_TYPE:
            return  # this says nothing about the next write
        mode, valid_s = self._interpret(answer)
        if len(self._cached) >= _CACHED_MAX:
            del self._cached[next(iter(self._cached))]
        self._cached[self._scope_of(bucket)] = mode, self._now_s() + valid_s

    def _interpret(self, answer: HttpAnswer) -> tuple[RetryMode, float]:
        try:
            report = msgspec.json.decode(answer.body, type=_Report)
        except (ValueError, msgspec.DecodeError, RecursionError):  # such as a proxy's error page
            return RetryMode.NONE, UNSUPPORTED_S
        if not (report.consistent or self._retry_writes):
            return RetryMode.NONE, _SUPPORTED_S
        if not report.supported:
            return RetryMode.NONE, UNSUPPORTED_S
        self.window_ms = report.window_ms
        self._on_time(report.time_ms)
        return RetryMode.CONSISTENT if report.consistent else RetryMode.ORDINARY, _SUPPORTED_S
