"""One connection of the load generator: sends a request, reads the answer, sends the next.

Uses `asyncio.Protocol` and httptools, without a coroutine per request. The load generator often
shares a machine with the nodes, so it must use little CPU.
"""

import asyncio
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import cast

import httptools

from dynamo.bench.pool import IdleConnectionPool
from dynamo.bench.requests import BenchRequestEncoder
from dynamo.bench.schedule import PlannedRequest, RequestMix, RequestSchedule
from dynamo.bench.tally import BenchResults

_GZIP_MAGIC = b"\x1f\x8b"

_REFUSAL_BYTES_MAX = 300


@dataclass(slots=True, kw_only=True)
class PhaseState:
    """The state that connections share during one phase of a run: the preload or the load.

    Attributes:
        keys: the names of the keys.
        idle: connections that wait for the next due request.
        refusal: the server's answer to a write that it rejected as invalid; only set by
            `PreloadConnection`.
    """

    pace: RequestSchedule
    work: RequestMix
    tally: BenchResults
    keys: list[bytes]
    now_s: Callable[[], float]
    idle: "IdleConnectionPool[BenchConnection]" = field(default_factory=IdleConnectionPool)
    refusal: str = ""


class BenchConnection(asyncio.Protocol):
    """One connection to a node.

    Attributes:
        ended: set when the connection has ended.
        sent_s: when the current request was sent; None between requests.
        leave: set by the owner to have the connection closed after the current request.
        left: this side closed the connection between two requests.
        has_worked: at least one answer has arrived.
    """

    def __init__(self, phase: PhaseState, requests: BenchRequestEncoder) -> None:
        self.ended = asyncio.Event()
        self.sent_s: float | None = None
        self.leave = False
        self.left = False
        self.has_worked = False
        self._phase = phase
        self._requests = requests
        self._parser = httptools.HttpResponseParser(self)
        self._transport: asyncio.Transport | None = None
        self._current_request = PlannedRequest(False, 0)
        self._began_s = 0.0
        self._failure_reason = "connection lost"

    def send_next_request(self, began_s: float, now_s: float) -> None:
        """Send the next request, whose latency counts from `began_s`.

        If the workload has no request left, the connection goes into the idle pool.
        """
        choice = self._phase.work.next()
        if choice is None:
            self._phase.idle.add(self._requests, self)
        else:
            self._start_request(choice, began_s, now_s)

    def abort_request(self, reason: str) -> None:
        """End the connection during a request, which then counts as failed for `reason`."""
        self._failure_reason = reason
        if self._transport is not None:
            self._transport.abort()

    def close(self) -> None:
        """End the connection between two requests."""
        self.left = True
        # Leave the idle pool now, so that no request is assigned before `connection_lost`.
        self._phase.idle.discard(self._requests, self)
        if self._transport is not None:
            self._transport.abort()

    # -- called by asyncio -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # a connection has both directions
        self._next_request(self._phase.now_s())

    def data_received(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError:
            self.abort_request("not HTTP")

    def connection_lost(self, error: Exception | None) -> None:
        self._phase.idle.discard(self._requests, self)
        if self.sent_s is not None:
            now_s = self._phase.now_s()
            self._phase.tally.record_no_answer(
                self._current_request.is_write, self._failure_reason, self._began_s, now_s
            )
            self._phase.work.record_failure(self._current_request)
            self.sent_s = None
        self.ended.set()

    # -- called by the parser --------------------------------------------------------------------

    def on_message_complete(self) -> None:
        if self.sent_s is None:
            self.abort_request("not HTTP")
            return
        now_s = self._phase.now_s()
        self.sent_s = None
        self.has_worked = True
        choice = self._current_request
        status = self._parser.get_status_code()
        ok = self._phase.tally.record_answer(choice.is_write, status, self._began_s, now_s)
        if not ok:
            self._phase.work.record_failure(choice)
        if self.leave or not self._parser.should_keep_alive():
            self.close()
        else:
            self._after_answer(ok, now_s)

    # -- one request -----------------------------------------------------------------------------

    def _next_request(self, now_s: float) -> None:
        began_s = self._phase.pace.next(now_s)
        if began_s is None:
            self._phase.idle.add(self._requests, self)
        else:
            self.send_next_request(began_s, now_s)

    def _start_request(self, choice: PlannedRequest, began_s: float, now_s: float) -> None:
        key = self._phase.keys[choice.key]
        request = self._requests.write(key) if choice.is_write else self._requests.read(key)
        self._send(request, choice, began_s, now_s)

    def _send(self, request: bytes, choice: PlannedRequest, began_s: float, now_s: float) -> None:
        self._current_request = choice
        self._began_s = began_s
        self.sent_s = now_s
        assert self._transport is not None
        # If the transport is closing, `connection_lost` will count the request as failed.
        if not self._transport.is_closing():
            self._transport.write(request)

    def _after_answer(self, ok: bool, now_s: float) -> None:
        self._next_request(now_s)


class PreloadConnection(BenchConnection):
    """A connection for the preload. It saves the text of the first 4xx answer for the error."""

    def __init__(self, phase: PhaseState, requests: BenchRequestEncoder) -> None:
        super().__init__(phase, requests)
        self._body = b""

    def on_body(self, body: bytes) -> None:
        self._body = (self._body + body)[:_REFUSAL_BYTES_MAX]

    def on_message_complete(self) -> None:
        status = self._parser.get_status_code()
        if self._body.startswith(_GZIP_MAGIC):
            with suppress(zlib.error):
                decoder = zlib.decompressobj(16 + zlib.MAX_WBITS)
                self._body = decoder.decompress(self._body, _REFUSAL_BYTES_MAX)
        reply_text = self._body.decode(errors="replace")
        self._body = b""
        if 400 <= status < 500 and not self._phase.refusal:
            self._phase.refusal = f"{status}: {' '.join(reply_text.split())}"
        super().on_message_complete()


class ContextConnection(BenchConnection):
    """A connection that reads the key before each write, and sends the context with the write."""

    def __init__(self, phase: PhaseState, requests: BenchRequestEncoder) -> None:
        super().__init__(phase, requests)
        self._pending_write: PlannedRequest | None = None
        self._context = b""

    def on_header(self, name: bytes, text: bytes) -> None:
        if name.lower() in (b"x-riak-vclock", b"x-dynamo-context"):
            self._context = text

    def _start_request(self, choice: PlannedRequest, began_s: float, now_s: float) -> None:
        self._pending_write = choice if choice.is_write else None
        self._context = b""
        super()._start_request(PlannedRequest(False, choice.key), began_s, now_s)

    def _after_answer(self, ok: bool, now_s: float) -> None:
        choice = self._pending_write
        self._pending_write = None
        if choice is None or not ok:
            self._next_request(now_s)
            return
        key = self._phase.keys[choice.key]
        # With an explicit conflict policy, a missing key has no context, so its write is blind.
        request = (
            self._requests.write_with_context(key, self._context)
            if self._context
            else self._requests.write(key)
        )
        self._send(request, choice, now_s, now_s)
