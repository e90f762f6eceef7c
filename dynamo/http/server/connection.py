"""One client connection: its requests are answered one at a time, in order.

A request is admitted, queued or rejected in the callback that reads it; that needs no task. Nor
does a read or write of one key (a *key request*) with a small answer. All others run in one task
that lives as long as the connection. Both are cancelled when the client disconnects.
One timer bounds all waits between two requests; a request only moves its deadline.

For example, for the GET of a small value, `data_received` parses the request, and `advance` admits
it and starts its key request. When the replicas have answered, a callback writes the reply. For a
streamed listing, the task awaits the handler and sends the chunks instead.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Coroutine
from contextlib import suppress
from typing import Any, Final, cast

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.delayed_writes import NOTICEABLE_DELAY_S
from dynamo.api.fairness.waits import (
    record_stall_before_response,
    record_wait_behind_request,
    wait_of,
)
from dynamo.api.keys import KeyRequest
from dynamo.api.logins import ConnectionOrigin, origin_of
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import DeadlineExceeded, NotReady, OutcomeUnknown, RequestError
from dynamo.http.body import ArrivingBody
from dynamo.http.credentials import credentials_in
from dynamo.http.dispatcher import Dispatcher
from dynamo.http.failures import WRITING, reply_for_error
from dynamo.http.json_errors import as_json_error, format_error_for_path
from dynamo.http.paths import is_data_path, split_query
from dynamo.http.pending import PendingReply
from dynamo.http.reply import NOT_IMPLEMENTED, HttpReply, StreamedReply, as_awaitable, text_reply
from dynamo.http.request import HttpRequest
from dynamo.http.server.clients import ClientConnections
from dynamo.http.server.heads import UnknownMethod, UnreadableRequest
from dynamo.http.server.reader import RequestReader
from dynamo.http.server.sender import ReplySender
from dynamo.http.server.shedding import OverloadReplies
from dynamo.system.sockets import is_reset

log = logging.getLogger(__name__)

IDLE_S_MAX = 75.0
"""How long a connection may be idle, or take to send the head of a request."""

UNREAD_S_MAX = 1.0
"""While input is being discarded, a pause this long closes the connection."""

LINGER_S_MAX = 30.0
"""The longest time to read and discard a client's remaining input before closing its connection.

Many clients read the answer only after sending the whole body, even if that body was refused.
"""

HALF_CLOSED_S_MAX = 1.0
"""How long reads and waits for memory continue after the end of input. Writes run to the end."""

UNPARSED_BYTES_MAX: Final = 64 * 1024
"""The socket is not read while more than this many bytes wait for the parser."""

_CLOSE: Final = "Connection: close\r\n"
_KEEP_ALIVE: Final = "Connection: keep-alive\r\n"
# The method assumed for a request that was not parsed, since it may have been a write.
_ANY_METHOD: Final = "PUT"
_STOPPING: Final = as_json_error(
    reply_for_error(NotReady("this node is stopping"), _ANY_METHOD), _ANY_METHOD
)
"""This is JSON, because an idle connection gets it before the path of its next request is known."""


class HttpConnection(asyncio.Protocol):
    """Reads requests, has them answered, and sends the answers."""

    _transport: asyncio.Transport
    _sender: ReplySender
    _origin: ConnectionOrigin
    _source: ClientSource
    _timer: asyncio.TimerHandle

    def __init__(
        self, dispatcher: Dispatcher, clients: ClientConnections, shedding: OverloadReplies
    ) -> None:
        self._dispatcher = dispatcher
        self._clients = clients
        self._freezes = dispatcher.freezes
        self._admission = dispatcher.admission
        self._scheduler = dispatcher.gate.scheduler
        self._overload_replies = shedding
        self._loop = asyncio.get_running_loop()
        self._reader = RequestReader(clients.heads, self._on_body_wanted)
        # The admitted request, until it is answered or handed to the `_serve` task.
        self._admitted_request: HttpRequest | None = None
        # The pending answer to `_admitted_request`; empty while that is waiting for seats.
        self._pending_reply: list[Awaitable[HttpReply | StreamedReply]] = []
        self._unanswered_request: HttpRequest | None = None  # until its response begins
        self._is_idle = True  # all input is answered, and the next byte begins a request
        self._is_busy = False  # from admission until the answer is sent
        self._is_ending = False  # the connection closes after the current answer
        self._is_reading = True
        self._is_half_closed = False
        self._began_s = 0.0  # of the current request
        self._pipelined_s: float | None = None  # since when a request waits behind the current one
        self._freeze_count = 0  # when the current request began
        # The body of an answered request, which is still arriving and is discarded.
        self._unwanted_body: ArrivingBody | None = None
        self._linger_until_s: float | None = None  # set while input is dropped
        self._task: asyncio.Task[None] | None = None
        self._wake: asyncio.Future[None] | None = None
        self._deadline_s = self._loop.time() + IDLE_S_MAX

    # -- called by asyncio -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._origin = origin_of(transport)
        self._source = self._dispatcher.new_client_source("http", self._origin.host)
        self._source.check_write = self._check_delayed_write
        self._source.is_body_arriving = self._is_body_arriving
        self._source.attach(self._transport, self._reader.has_unprocessed_input)
        self._sender = ReplySender(self._transport, self._source.record_failure, self.advance)
        self._source.link = self._sender
        self._timer = self._loop.call_at(self._deadline_s, self._on_timer)
        self._freezes.add(self, transport)
        if not self._clients.add(self):
            self.abort()

    def data_received(self, data: bytes) -> None:
        if self._admission.in_flight >= self._admission.limit and self._shed_request(data):
            return
        if self._linger_until_s is not None and data:
            self._deadline_s = min(self._loop.time() + UNREAD_S_MAX, self._linger_until_s)
        self._reader.feed(data)
        self.advance()

    def eof_received(self) -> bool:
        reader = self._reader
        has_work = (
            reader.requests or reader.unparsed or (self._is_busy and reader.arriving_body is None)
        )
        # Returning true keeps the connection open for the answers, which TLS does not allow.
        if has_work and not (self._origin.is_encrypted or self._is_dropped_for_overload()):
            self._is_half_closed = True
            self._close_in(HALF_CLOSED_S_MAX)
            if self._freezes.has_just_stalled():
                self._on_close_after_stall()
            self._loop.call_at(self._began_s + NOTICEABLE_DELAY_S, self._probe_client)
            self._dispatcher.gate.on_end_of_input(self._source)
        return self._is_half_closed

    def _probe_client(self, pause_s: float = 0.002) -> None:
        """Tell a close from a half-close while a write is pending (`delayed_writes.py`).

        A reset surfaces only when the socket is used again, so the probe is repeated.
        """
        if not self._transport.is_closing():
            wait = self._source.wait  # a queued write is rejected anyway
            if self._has_pending_write() and not (wait and wait.has_waiters):
                self._sender.probe()
            self._loop.call_later(pause_s, self._probe_client, 3 * pause_s)

    def _has_pending_write(self) -> bool:
        """Whether a write is running, or waits behind a request whose response has not begun."""
        request = self._unanswered_request
        if request is None or not request.content.is_whole:
            return False
        return any(map(_is_write, (request, *self._reader.requests)))

    def _on_close_after_stall(self) -> None:
        """Cancel the writes: their arrival time is unknown, and so is which writes are later."""
        wait = wait_of(self._source)
        wait.record_slow_request(math.inf)
        request = self._unanswered_request
        if request is None or not (_is_write(request) and is_data_path(request.raw_path)):
            return
        # A write that has not started is rejected definitely when its wait ends.
        if not (wait.has_waiters or request.content.unread_bytes):
            error = OutcomeUnknown(
                "the client closed its connection while the write was running; keep the connection"
                " open until the response arrives"
            )
            self._cancel_and_close(request, error)

    def _is_dropped_for_overload(self) -> bool:
        """Whether the end of input cancels the requests. A delayed write always gets a response."""
        if (ticket := self._source.ticket) is None:
            return self._admission.is_at_adaptive_limit
        if self._source.wait is not None and (ticket.is_write or self._reader.requests):
            return False
        return self._scheduler.must_reject(ticket.workload.name)

    def pause_writing(self) -> None:
        self._is_idle = False
        self._sender.writer.pause()

    def resume_writing(self) -> None:
        self._sender.writer.resume()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_ending = True
        self._timer.cancel()
        self._sender.discard()
        self._reader.close()
        self._cancel_request()
        self._source.disconnect()
        self._freezes.remove(self)
        self._clients.remove(self)

    def _cancel_request(self) -> None:
        if self._admitted_request is not None:
            self._finish_ticket()
            self._clients.heads.release(self._admitted_request.large_head_bytes)
            handled = self._pending_reply.pop() if self._pending_reply else None
            work = handled.work if isinstance(handled, PendingReply) else handled
            if isinstance(work, KeyRequest):
                work.cancel()
            elif isinstance(work, Coroutine):
                work.close()
        if self._task is not None:
            self._task.cancel()
        self._admitted_request = self._unwanted_body = self._task = self._wake = None
        self._unanswered_request = None
        self._is_busy = False

    def _finish_ticket(self) -> None:
        if (ticket := self._source.ticket) is not None:
            self._source.ticket = None
            self._scheduler.finish(ticket)

    # -- called by the freeze guard --------------------------------------------------------------

    @property
    def has_buffered_input(self) -> bool:
        """Whether any part of a request has been received, but not processed."""
        return self._reader.has_unprocessed_input()

    def on_freeze(self) -> None:
        """Cancel the write in progress, since its timeout may be longer than the freeze."""
        request = self._unanswered_request
        if request is None or not _is_write(request) or self._transport.is_closing():
            return
        body = request.content
        # A handler that takes a body has no effect until it has read all of it. Others ignore it.
        is_unread = body.unread_bytes or not body.is_whole
        is_queued = self._source.ticket is not None and not self._source.ticket.may_start
        if is_queued or (is_unread and (body.is_wanted or request.method == "PUT")):
            error: RequestError = self._freezes.reject_write()
        elif is_data_path(request.raw_path):
            error = OutcomeUnknown("this node was frozen while it was executing the request")
        else:
            return
        self._cancel_and_close(request, error)

    def _cancel_and_close(self, request: HttpRequest, error: RequestError) -> None:
        self._cancel_request()
        reply = self._dispatcher.counted_error_reply(error, request.method)
        reply = format_error_for_path(reply, request.method, request.raw_path)
        self._sender.send(request.method, reply, self._open_answer(request, closes=True))
        self._end()

    # -- requests --------------------------------------------------------------------------------

    def advance(self) -> None:
        """Start the next request, or close, as far as the buffered input allows."""
        reader = self._reader
        if reader.requests or self._is_busy:  # otherwise there is nothing to execute
            self._freezes.check()
        self._is_idle = False
        while not self._is_busy and not self._is_ending and not self._sender.writer.is_blocked:
            if self._unwanted_body is not None and not self._skip_body(self._unwanted_body):
                break
            if self._clients.is_stopped:
                self._end_with(_STOPPING)
            elif reader.requests:
                self._begin(reader.requests.pop(0))
            elif reader.unparsed:
                # Parse the rest in the next event loop iteration, so that a long pipeline does not
                # hold up other connections.
                self._loop.call_soon(self.data_received, b"")
                break
            elif reader.error is not None:
                self._end_with(self._parse_error_reply(reader.error))
            elif self._is_half_closed:
                self._end()
            else:
                self._is_idle = reader.is_between_requests
                break
        if self._pipelined_s is None and (
            reader.requests or (reader.unparsed and reader.arriving_body is None)
        ):
            self._pipelined_s = self._loop.time()
        if reader.unparsed or not self._is_reading:
            self._apply_backpressure()

    def _shed_request(self, data: bytes) -> bool:
        """Under overload, refuse a simple request without parsing it. Returns whether it did."""
        if not self._is_idle or self._is_ending or self._clients.is_draining:
            return False
        if (refusal := self._overload_replies.refuse_if_simple_request(data, self._source)) is None:
            return False
        self._freezes.clear_if_drained(self)
        self._source.record_failure(ErrorCode.OVERLOADED)
        self._transport.write(refusal)
        self._deadline_s = self._loop.time() + IDLE_S_MAX
        return True

    def _apply_backpressure(self) -> None:
        has_room = len(self._reader.unparsed) <= UNPARSED_BYTES_MAX
        if has_room != self._is_reading and not self._transport.is_closing():
            self._is_reading = has_room
            if has_room:
                self._source.resumed_reading_s = self._loop.time()
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _begin(self, request: HttpRequest) -> None:
        source = self._source
        if self._pipelined_s is not None:
            record_wait_behind_request(source, self._loop.time() - self._pipelined_s)
            self._pipelined_s = None
        if request.method in WRITING and source.descriptor >= 0 and is_reset(source.descriptor):
            # The client gave up while the write was waiting, and may have written a newer value.
            self._is_ending = True
            self.abort()
            self._finish(request)
            return
        if self._dispatcher.has_logins:
            source.credentials = request.derived[credentials_in]
        if self in self._freezes.stale and _is_write(request):
            refusal: HttpReply | None = self._dispatcher.reject_stale_write(request.method)
        else:
            refusal = self._dispatcher.admit_or_reply(request, source)
        if refusal is not None:
            refusal = format_error_for_path(refusal, request.method, request.raw_path)
            self._sender.send(request.method, refusal, self._open_answer(request, closes=False))
            self._finish(request)
            return
        request.origin = self._origin
        self._admitted_request = self._unanswered_request = request
        self._is_busy = True
        self._freeze_count = self._freezes.count
        self._began_s = self._loop.time()
        ticket = source.ticket
        assert ticket is not None
        error = source.wait.late_write_error() if source.wait and ticket.is_write else None
        if error is None and not ticket.may_start:
            left_s = self._dispatcher.http_admission.time_left_s(request)
            if self._dispatcher.gate.enqueue(ticket, source, left_s, self._start):
                return
        self._start(0.0, error)

    def _start(self, waited_s: float, rejection: RequestError | None) -> None:
        """Call the handler of the admitted request, whose turn has come, unless it is rejected."""
        request = self._admitted_request
        if request is None:  # `on_freeze` has just answered it
            return
        request.waited_s = waited_s
        handled: Awaitable[HttpReply | StreamedReply]
        if rejection is not None:
            handled = as_awaitable(self._dispatcher.error_reply(rejection, request.method))
        else:
            try:
                handled = self._dispatcher.call_handler(request)
            except Exception as error:
                handled = as_awaitable(self._dispatcher.failure_reply(request, error))
        self._pending_reply.append(handled)
        if type(handled) is PendingReply and isinstance(work := handled.work, KeyRequest):
            work.source = self._source
            work.begin(self._on_done)
        else:
            self._wake_task()

    def _check_delayed_write(self) -> None:
        """Raise an error if the current request, which has had to wait, must no longer write."""
        self._freezes.check()  # after a freeze, this answers and cancels the request
        request = self._unanswered_request
        if request is None:
            raise DeadlineExceeded(definite=True)
        if self._freezes.count != self._freeze_count:
            raise self._freezes.reject_write()
        if request.deadline is not None:
            request.deadline.check()

    def _is_body_arriving(self) -> bool:
        request = self._unanswered_request
        return request is not None and not request.content.is_whole

    def _on_done(self, key_request: KeyRequest[Any]) -> None:
        request = self._admitted_request
        ended = self._pending_reply.pop()
        assert request is not None, "otherwise the key request is cancelled"
        assert type(ended) is PendingReply
        reply: HttpReply | Awaitable[HttpReply] = ended
        if not (self._sender.writer.is_blocked or self._transport.get_write_buffer_size()):
            reply = self._dispatcher.render_finished_request(request, ended, key_request)
        if not isinstance(reply, HttpReply):
            self._pending_reply.append(reply)
            self._wake_task()
            return
        self._finish_ticket()
        self._admitted_request = None
        self._is_busy = False
        try:
            self._sender.send(request.method, reply, self._open_answer(request, reply.close))
        except Exception:
            log.exception("could not send HTTP response", extra={"method": request.method})
            self._is_ending = True
        self._finish(request)
        self.advance()

    def _wake_task(self) -> None:
        if self._wake is not None:
            self._wake.set_result(None)
        else:
            self._task = self._loop.create_task(self._serve(), name="client connection")
            self._clients.tasks.add(self._task)
            self._task.add_done_callback(self._clients.tasks.discard)

    async def _serve(self) -> None:
        self._source.bind_to_task()
        sender = self._sender
        while (request := self._admitted_request) is not None:
            self._admitted_request = None
            try:
                reply = await self._dispatcher.await_reply(request, self._pending_reply.pop())
                if self._unanswered_request is None:  # `on_freeze` has just answered it
                    return
                self._finish_ticket()  # a slow reader must not hold seats
                if not isinstance(reply, HttpReply):
                    await self._send_stream(request, reply)
                else:
                    sender.send(request.method, reply, self._open_answer(request, reply.close))
                del reply  # frees the reply's memory before waiting for the client
                if sender.writer.is_blocked:
                    await sender.drain()
            except Exception:
                log.exception("could not send HTTP response", extra={"method": request.method})
                self._is_ending = True
            except asyncio.CancelledError:
                self._is_ending = True
                raise
            finally:
                self._finish_ticket()
                self._is_busy = False
                self._finish(request)
            del request
            if self._is_ending:
                return
            wake = self._wake = self._loop.create_future()
            self.advance()
            await wake

    async def _send_stream(self, request: HttpRequest, stream: StreamedReply) -> None:
        # Behind a TCP proxy, only a new connection can take the next watch to another node.
        is_last = stream.is_long_lived and request.method != "HEAD"
        lines = self._open_answer(request, closes=request.is_http_1_0 or is_last)
        chunked = not request.is_http_1_0
        if stream.is_long_lived:
            self._clients.heads.release(request.large_head_bytes)
            request.discard_head()
        await self._sender.send_stream(request.method, stream, lines, chunked=chunked)

    def _open_answer(self, request: HttpRequest, closes: bool) -> str:
        """Decide whether to keep the connection alive, and return the answer's last header lines.

        A client that still waits for `100 Continue` is sent that first, even before a refusal,
        because Java 17's client would otherwise wait for ever. Other clients then see the refusal,
        and stop sending their body.
        """
        lines = self._dispatcher.common_header_lines(request)
        reader = self._reader
        body = request.content
        self._unanswered_request = None
        if self._pipelined_s is not None:
            record_stall_before_response(self._source, self._loop.time() - self._pipelined_s)
        if self._source.wait is not None:
            self._source.wait.on_response()
            self._source.wait.forget_if_drained()
        if self in self._freezes.stale:
            self._freezes.clear_if_drained(self)
            # A retry could follow the rest of the body so closely that it would be rejected too.
            closes = closes or body is reader.arriving_body or self._freezes.is_overdue(self)
        if body is reader.arriving_body:
            # Close if the body is malformed, or the client still waits for `100 Continue`: it is
            # then unknown where the next request starts.
            closes = closes or reader.error is not None or body.expects_continue
        if body.expects_continue:
            self._sender.send_continue()
        # A load balancer's old process keeps its connections after a reload, without health checks.
        is_sent_away = self._clients.is_draining or (
            request.has_missed_quorum and self._dispatcher.is_failing_health_check()
        )
        if is_sent_away and not reader.requests and not reader.unparsed:
            closes = True
        if closes or not request.keeps_alive:
            self._is_ending = True
            return lines + _CLOSE
        return lines + _KEEP_ALIVE if request.is_http_1_0 else lines

    def _finish(self, request: HttpRequest) -> None:
        """Clean up after a request; then close, go idle, or discard the rest of its body."""
        self._source.credentials = None  # a proxy may send another user's request next
        if self._source.reservation is not None:
            self._source.end_request()
        if request.large_head_bytes:
            self._clients.heads.release(request.large_head_bytes)
        if self._is_ending:
            self._end()
        elif request.content is not self._reader.arriving_body:
            self._deadline_s = self._loop.time() + IDLE_S_MAX
        else:
            self._unwanted_body = self._reader.arriving_body
            self._linger()

    def _parse_error_reply(self, error: RequestError) -> HttpReply:
        if isinstance(error, UnknownMethod):
            return NOT_IMPLEMENTED
        if isinstance(error, UnreadableRequest):
            return text_reply(error.status, f"{error}\n")
        return self._dispatcher.counted_error_reply(error, _ANY_METHOD)

    # -- bodies ----------------------------------------------------------------------------------

    def _on_body_wanted(self) -> None:
        body = self._reader.arriving_body
        if body is not None and body.expects_continue:
            body.expects_continue = False
            self._sender.send_continue()
        self.data_received(b"")

    def _skip_body(self, body: ArrivingBody) -> bool:
        """Discard the received part of an unneeded body. Returns whether the body has ended."""
        body.read_nowait()
        while self._reader.arriving_body is body and self._reader.unparsed:
            self._reader.feed(b"")
            body.read_nowait()
        if body.is_whole:
            self._unwanted_body = self._linger_until_s = None
            self._deadline_s = self._loop.time() + IDLE_S_MAX
        return body.is_whole

    # -- closing ---------------------------------------------------------------------------------

    def abort(self) -> None:
        """Close the connection now, whatever is under way."""
        self._transport.abort()

    def _end_with(self, reply: HttpReply) -> None:
        """Refuse the next request without handling it, and close."""
        cors = self._dispatcher.cors
        method, origin, target = self._reader.next_request_head()
        reply = format_error_for_path(reply, method, target)
        lines = (
            self._dispatcher.common_header_lines(None) + cors.header_lines(origin, target) + _CLOSE
        )
        self._sender.send(_ANY_METHOD, cors.preflight_reply(method, origin, target) or reply, lines)
        self._end()

    def _end(self) -> None:
        """Send no more, and drop input until the client closes its side (RFC 9112, 9.6).

        A socket that is closed with unread input is reset, and the client may lose the last answer.
        """
        self._is_ending = True
        self._reader.close()
        if self._transport.is_closing():
            return
        # There is no input to wait for if it has ended already. With TLS, the shutdown itself waits
        # for the client.
        if self._is_half_closed or self._origin.is_encrypted:
            self._close()
        else:
            self._apply_backpressure()
            self._linger()
            with suppress(OSError):  # the client has reset the connection
                self._transport.write_eof()

    def _linger(self) -> None:
        self._linger_until_s = self._loop.time() + LINGER_S_MAX
        self._close_in(UNREAD_S_MAX)

    def _close_in(self, delay_s: float) -> None:
        self._timer.cancel()
        self._deadline_s = self._loop.time() + delay_s
        self._timer = self._loop.call_at(self._deadline_s, self._on_timer)

    def _on_timer(self) -> None:
        left_s = IDLE_S_MAX if self._is_busy else self._deadline_s - self._loop.time()
        wait = self._source.wait
        if left_s > 0 and not self._is_half_closed:
            self._close_in(left_s)
        elif self._transport.is_closing():
            self.abort()
        elif self._is_half_closed and (
            (wait and wait.reject_memory_waits()) or self._has_pending_write()
        ):
            self._close_in(HALF_CLOSED_S_MAX)
        else:
            self._close()

    def _close(self) -> None:
        self._is_ending = True
        self._close_in(IDLE_S_MAX)  # abort later if the client never reads the buffered output
        self._sender.writer.close()


def _is_write(request: HttpRequest) -> bool:
    return request.method in WRITING and not split_query(request.raw_path)[0].endswith("/bulk/get")
