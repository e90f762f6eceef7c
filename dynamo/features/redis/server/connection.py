"""One Redis client's socket: flow control, limits on buffered input, and closing.

Many clients send a whole pipeline before they read a reply, and send it again if that takes too
long. So input is read ahead of the running command, up to a limit. While a client does not read, no
command is run, but its input is still read; otherwise both sides would deadlock.

A close that directly follows the input does not cancel it, although the replies are lost: a program
may exit without reading them. It counts as a half-close (`api/fairness/delayed_writes.py`).
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, cast

from dynamo.api.api import Api
from dynamo.api.fairness.waits import (
    has_input_ended,
    has_unread_input,
    record_stall_before_response,
    record_wait_behind_request,
    wait_of,
)
from dynamo.api.freezes import DELIVERY_S
from dynamo.api.logins import origin_of
from dynamo.api.memory.buffers import READ_PROGRESS_BYTES_MIN
from dynamo.core.ids import Address
from dynamo.core.sizes import UNCHARGED_BYTES_MAX
from dynamo.features.redis.server.commands import subscriptions
from dynamo.features.redis.server.commands.command import (
    ConnectionBacklog,
    ConnectionTotals,
    RedisClient,
    SocketInfo,
)
from dynamo.features.redis.server.input_memory import InputMemory
from dynamo.features.redis.server.session import RedisSession
from dynamo.net.writer import PIECE_BYTES, PacedWriter

log = logging.getLogger(__name__)


STALL_S_MAX = 60.0
"""How long a client may take to log in, to send a large command or MULTI, or to read replies."""

LINGER_S: Final = 2.0
"""How long a closing connection goes on reading and discarding input after its last reply.

Closing a socket that has unread input resets it, and the client could lose that reply.
"""

SHUTDOWN_GRACE_S = 1.0
"""How long a stopping node lets a client finish a pipeline, a transaction or its handshake."""

_EXIT_S_MAX: Final = 0.1  # a client that closes its connection later has waited, and given up
_TOO_MANY: Final = b"-ERR max number of clients reached\r\n"
_NO_ROOM: Final = b"-TRYAGAIN the command had no effect: too much input waits at this node\r\n"
_BROKEN: Final = b"-ERR outcome unknown: internal error\r\n"


class ConnectionRegistry(Protocol):
    """The client connections of all front ends.

    They share the limit on open files, and are drained together at shutdown.
    """

    tasks: set[asyncio.Task[None]]
    is_draining: bool
    is_stopped: bool

    @property
    def open(self) -> Iterable[object]:
        """The open connections."""

    def add(self, client: "RedisConnection") -> bool:
        """Register a new connection; False if the connection limit is reached."""

    def remove(self, client: "RedisConnection") -> None:
        """Unregister a closed connection."""


class RedisConnection(asyncio.Protocol):
    """One client's socket: passes its input to a `RedisSession`, and sends the replies."""

    client: RedisClient
    _transport: asyncio.Transport
    _writer: PacedWriter
    _input: InputMemory

    def __init__(self, api: Api, clients: ConnectionRegistry, totals: ConnectionTotals) -> None:
        self._api = api
        self._freezes = api.freezes
        self._clients = clients
        self._totals = totals
        self._loop = asyncio.get_running_loop()
        self._session: RedisSession | None = None  # None once no more input is taken
        self.sent_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self._wakeup: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._counted_bytes = 0  # buffered input that is charged to the node-wide limit
        self._pipelined_s: float | None = None  # since when input waits behind a running command
        self._last_input_s = -math.inf  # when the last input arrived that had to wait
        self._is_idle = False  # the task waits for the next command, and for nothing else
        self._has_key_request = self._is_wake_due = self._is_broken = False
        self._is_paused = self._has_ended = self._is_over_limit = False

    # -- callbacks of the transport and the server -----------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._writer = PacedWriter(self._transport, self._on_unblocked)
        if not self._clients.add(self):
            self._totals.rejected += 1
            self._api.count_server_error()
            source = self._api.new_client_source("redis", origin_of(transport).host)
            source.record_failure(self._totals.errors.count(_TOO_MANY))
            self._transport.write(_TOO_MANY)
            transport.close()
            return
        self._totals.accepted += 1
        now_s = self._api.stopwatch_s()
        self.client = client = RedisClient(
            self._api,
            origin_of(transport),
            self._api.new_answer_memory(),
            self._totals.accepted,
            self._totals,
            _socket_of(transport, now_s),
            last_active_at_s=now_s,
            outlet=self,
            on_wait=self._on_wait,
        )
        self._session = RedisSession(client, self._is_stale)
        self._session.attach(self._transport)
        reservation = client.memory.reservation
        reservation.link = self
        reservation.descriptor = self._session.source.descriptor
        self._input = InputMemory(client, self._session.source)
        source = self._session.source
        source.link = self
        source.reservation = reservation
        self._freezes.add(self, transport)
        self._task = self._loop.create_task(self._serve(self._session, client))
        self._clients.tasks.add(self._task)
        self._task.add_done_callback(self._clients.tasks.discard)

    def data_received(self, data: bytes) -> None:
        self._totals.received_bytes += len(data)
        if (session := self._session) is not None:
            session.feed(data)
            self._apply_backpressure(session)
            if self._is_idle and not (self._counted_bytes or self._clients.is_draining):
                self._is_idle, self._has_key_request = (
                    False,
                    session.begin_single_operation(self._on_done),
                )
                if self._has_key_request and not session.has_input:
                    return
            if self._has_key_request and self._pipelined_s is None and session.has_input:
                self._pipelined_s = self._loop.time()
            self._last_input_s = self._loop.time()
            self._wake()

    def _on_done(self, _key_request: object) -> None:
        """Finish a command that `data_received` started directly, bypassing the task `_serve`.

        Its reply is sent at once if possible. Otherwise that task is woken to send it.
        """
        session = self._session
        self._has_key_request = False
        assert session is not None, "otherwise the key request is cancelled"
        try:
            is_behind = self._writer.is_blocked or self._transport.get_write_buffer_size()
            is_next = not (self.client.mailbox or is_behind)
            reply = session.end_single_operation(may_send=is_next)
        except Exception:
            log.exception("Redis command failed")
            self._send_error(_BROKEN)
            reply = None
            self._is_broken = True
        if reply is not None:
            self._totals.commands += 1
            if self._freezes.stale:
                self._freezes.clear_if_drained(self)
            self._send(reply)
        if reply is None or self._is_wake_due:
            self._wake()
        else:
            self._is_idle = True

    def eof_received(self) -> bool:
        self._has_ended = True
        self._wake()
        if self._session is not None:
            self._session.source.has_closed_at_once = self._has_just_received_input()
            self._api.gate.on_end_of_input(self._session.source)
        # Stay half open to answer the commands already received. TLS does not support that.
        return self._session is not None and self._transport.can_write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        source = self._session.source if self._session else None
        if source and not self._has_just_received_input():
            source.has_closed_at_once &= not self._writer.is_blocked
        elif source and exc and not (self._has_ended or (source.wait and source.wait.has_waiters)):
            self.eof_received()  # a close arrives as a reset if the client has unread replies
        self._has_ended = True
        self._writer.discard()
        self._set_timer(None)
        if source and source.has_closed_at_once and self._task is not None:
            self._task.add_done_callback(lambda _: self._clients.remove(self))
        else:
            self._clients.remove(self)
        self._wake()

    def _has_just_received_input(self) -> bool:
        is_recent = self._loop.time() - self._last_input_s < _EXIT_S_MAX
        return is_recent and not self._freezes.has_just_stalled()

    def pause_writing(self) -> None:
        self._writer.pause()

    def resume_writing(self) -> None:
        self._writer.resume()

    def _on_unblocked(self) -> None:
        if mailbox := self.client.mailbox:
            mailbox.flush()
        self._wake()

    def advance(self) -> None:
        """Begin the shutdown: close between two commands.

        After `SHUTDOWN_GRACE_S`, the remaining commands are rejected. If they got no reply, the
        client could send its whole pipeline again, including the part that has taken effect.
        """
        if self._session is None:
            self._writer.close()
        self.client.is_node_stopping = True
        self._loop.call_later(SHUTDOWN_GRACE_S, self._end_grace_period)
        self._wake()

    def _end_grace_period(self) -> None:
        if self._session is not None:
            self._session.is_stopped = True
            self._wake()

    def close_gracefully(self) -> None:
        """Answer the commands that have begun, and close."""
        self.client.is_closing = True
        self._wake()

    def abort(self) -> None:
        """Close at once, and cancel the commands in progress."""
        if self._clients.is_stopped and self._session and self._session.has_unanswered_commands:
            self._send(self._session.reject_commands())
        self._transport.abort()
        if self._task is not None:
            self._task.cancel()

    @property
    def protocol(self) -> int:
        """The client's RESP version."""
        return self.client.protocol

    @property
    def is_blocked(self) -> bool:
        """Whether earlier output is still waiting for the client."""
        return self._writer.is_blocked

    @property
    def unsent_bytes(self) -> int:
        """The size of the replies that the client has not accepted yet."""
        return self._writer.unsent_bytes

    @property
    def is_executing(self) -> bool:
        """Whether a command is running."""
        return self._session is not None and self._session.has_unanswered_commands

    # -- freezes ---------------------------------------------------------------------------------

    @property
    def has_buffered_input(self) -> bool:
        """Whether any part of a command has been received, but not answered."""
        return self._session is not None and self._session.has_pending_commands

    def on_freeze(self) -> None:
        """Do nothing, because the timeout of a running command is only a few seconds."""

    def _is_stale(self) -> bool:
        self._freezes.check()
        return self in self._freezes.stale

    async def _recover_from_freeze(self, session: RedisSession) -> None:
        """Accept writes again if all the input that waited during a freeze has been processed."""
        if not session.has_pending_commands:
            self._apply_backpressure(session)
            await asyncio.sleep(0)  # reading may have just resumed
            await asyncio.sleep(DELIVERY_S)
            self._freezes.clear_if_drained(self)
        if self._freezes.is_overdue(self):
            self.client.is_closing = True

    # -- serving ---------------------------------------------------------------------------------

    async def _serve(self, session: RedisSession, client: RedisClient) -> None:
        session.source.bind_to_task()
        self._totals.clients[client.number] = client, partial(self._backlog, session)
        try:
            while not self._is_broken:
                if self._transport.is_closing():
                    await asyncio.sleep(0)  # lets `connection_lost` classify a reset
                    if not session.source.has_closed_at_once:
                        break
                if not session.has_unanswered_commands and (
                    client.is_closing or self._is_over_limit
                ):
                    break
                if session.has_unanswered_commands or session.has_input:
                    await self._answer_batch(session)
                    client.memory.release()
                elif self._has_ended or (self._clients.is_draining and self._may_close(session)):
                    break
                else:
                    await self._wait(session)
            if self._is_over_limit:
                self._send_error(_NO_ROOM)
        except Exception:
            log.exception("Redis command failed")
            self._send_error(_BROKEN)
        finally:
            del self._totals.clients[client.number]
            self._freezes.remove(self)
            session.end_single_operation(may_send=False)
            client.memory.release()
            client.on_wait = lambda: None  # breaks a reference cycle
            subscriptions.unsubscribe_all(client)
            if client.mailbox:
                client.mailbox.flush()
                client.mailbox.close()
            client.outlet = client.mailbox = None
            self._count(0)
            session.source.disconnect()
            self._session = None
            self._close(lingers=session.has_input or not self._clients.is_stopped)

    def _may_close(self, session: RedisSession) -> bool:
        """Whether a stopping node may close this connection now.

        The node closes right after a reply, when a further command is least likely to be in flight.
        A new connection is spared for a while, since it may still be sending its handshake
        commands.
        """
        is_new = self._api.stopwatch_s() < self.client.socket.connected_s + SHUTDOWN_GRACE_S
        if has_unread_input(session.source, self._transport):
            return False
        if session.is_stopped:
            return not session.has_more_input()
        return session.is_between_commands and (self._clients.is_stopped or not is_new)

    async def _answer_batch(self, session: RedisSession) -> None:
        """Run one batch of commands, and wait until the socket has accepted the replies."""
        if not session.has_unanswered_commands and self._pipelined_s is not None:
            record_wait_behind_request(session.source, self._held_up_s(session, self._pipelined_s))
            self._pipelined_s = None
        began_s = self._loop.time()
        before = session.commands
        replies = await session.answer_next_batch()
        self._totals.commands += session.commands - before
        # A pop waits only while the connection is being read, so its wait cannot hide a close.
        if session.has_input and not session.was_blocking_pop:
            held_up_s = self._held_up_s(session, self._pipelined_s or began_s)
            record_stall_before_response(session.source, held_up_s)
        if session.commands > before and not (session.is_in_multi or session.awaits_login):
            self._set_timer(None)
        if mailbox := self.client.mailbox:
            mailbox.hold_messages()
            while self._writer.is_blocked:  # wait until earlier pub/sub messages are written
                await self._wait(session)
        if self in self._freezes.stale:
            await self._recover_from_freeze(session)
        if replies:
            self._send(replies)
            if self._writer.is_blocked and session.awaits_login:
                self.abort()
            if self._timer is not None and len(replies) > READ_PROGRESS_BYTES_MIN:
                self._set_timer(None)  # the time for reading a large reply starts now
            while self._writer.is_blocked:
                await self._wait(session)
        if mailbox:
            mailbox.release_messages()
        if not session.has_input:
            self._pipelined_s = None
        else:
            self._pipelined_s = self._pipelined_s or began_s
            self._apply_backpressure(session)
            # Let other clients run, since commands without keys never await anything.
            await asyncio.sleep(0)

    def _held_up_s(self, session: RedisSession, since_s: float) -> float:
        """How long input has waited behind a batch. A batch's progress restarts that time."""
        return self._loop.time() - max(since_s, session.source.progressed_s)

    async def _wait(self, session: RedisSession) -> None:
        """Wait until the client sends input or reads its replies.

        The wait has a deadline if the client holds buffer memory or has not logged in.
        """
        self._apply_backpressure(session)
        if self._is_over_limit and not self._writer.is_blocked:
            return
        if not (self._writer.is_blocked or self._counted_bytes or session.awaits_login):
            self._set_timer(None)
        elif self._timer is None:
            self._set_timer(STALL_S_MAX)
        self._wakeup = self._loop.create_future()
        self._is_idle = self._timer is None and not session.has_unanswered_commands
        await self._wakeup

    def _on_wait(self) -> None:
        """Run before each attempt of a blocking pop: end the wait if the client has disconnected.

        It also resumes reading, so that a later disconnect is noticed.
        """
        assert self._session is not None
        if self.client.waiter and has_input_ended(self._session.source):
            self.client.waiter.end()
        self._apply_backpressure(self._session)
        self._set_timer(STALL_S_MAX if self._counted_bytes else None)
        self._cancel_pop_if_closing()

    def _cancel_pop_if_closing(self) -> None:
        """Cancel a blocking pop if the connection is closing, or if reading is paused.

        While reading is paused a disconnect goes unnoticed, so a popped element could be lost.
        """
        if self._session is not None and (waiter := self.client.waiter) is not None:
            is_sent_away = self.client.is_closing or self._clients.is_stopped
            if is_sent_away or self._has_ended or self._is_paused:
                waiter.end()

    def _wake(self) -> None:
        self._cancel_pop_if_closing()
        self._is_idle = False
        self._is_wake_due = self._has_key_request
        if not self._has_key_request and self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    def _send(self, data: bytes | bytearray) -> None:
        if data and not self._transport.is_closing():
            size_bytes = len(data)
            self.sent_bytes += size_bytes
            self._totals.sent_bytes += size_bytes
            if size_bytes > PIECE_BYTES or self._writer.is_blocked:
                self._writer.send((data,))
            else:
                self._transport.write(data)

    write = _send

    def _send_error(self, reply: bytes) -> None:
        code = self._totals.errors.count(reply)
        if self._session is not None:
            self._session.source.record_failure(code)
        self._send(reply)

    def _backlog(self, session: RedisSession) -> ConnectionBacklog:
        output_bytes = self._writer.unsent_bytes
        output_bytes += self.client.mailbox.size_bytes if self.client.mailbox else 0
        return ConnectionBacklog(session.buffered_bytes, output_bytes, session.queued_command_count)

    def _apply_backpressure(self, session: RedisSession) -> None:
        """Account for the buffered input, and pause or resume reading."""
        held_bytes = session.buffered_bytes
        is_large = held_bytes > UNCHARGED_BYTES_MAX
        if is_large or self._counted_bytes:
            self._count(max(held_bytes - UNCHARGED_BYTES_MAX, 0))
            if self._input.waiting is not None:
                wait_of(session.source).begin(self._input)
            elif session.source.wait is not None:
                session.source.wait.end(self._input)
        waits = self._writer.is_blocked or self.client.waiter is not None
        pauses = self._is_over_limit
        if is_large and session.has_input and not pauses:
            pauses = not self._input.may_read_ahead(held_bytes, is_essential=waits)
        if self._input.waiting is not None and not pauses:
            # A command that has arrived completely runs anyway, and needs to see a disconnect.
            pauses = session.has_more_input() or not session.has_unanswered_commands
        self._read(not pauses)

    def _count(self, size_bytes: int) -> None:
        self._totals.input_bytes += size_bytes - self._counted_bytes
        self._counted_bytes = size_bytes
        self._input.resize(size_bytes, self._on_memory_wait_ended)

    def _on_memory_wait_ended(self, is_granted: bool) -> None:
        if not is_granted:
            self._is_over_limit = True
        if self._session is not None:
            self._apply_backpressure(self._session)
        self._wake()

    def _read(self, is_wanted: bool) -> None:
        if self._is_paused == is_wanted and not (self._has_ended or self._transport.is_closing()):
            self._is_paused = not is_wanted
            if is_wanted and self._session is not None:
                self._session.source.resumed_reading_s = self._loop.time()
            (self._transport.resume_reading if is_wanted else self._transport.pause_reading)()

    def _set_timer(self, delay_s: float | None) -> None:
        """Abort the connection after `delay_s`, unless it keeps reading. None cancels the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if delay_s is not None:
            self._timer = self._loop.call_later(delay_s, self._on_timer, self._writer.unsent_bytes)

    def _on_timer(self, earlier_unsent_bytes: int) -> None:
        read_bytes = earlier_unsent_bytes - self._writer.unsent_bytes
        if read_bytes >= READ_PROGRESS_BYTES_MIN and not self._transport.is_closing():
            self._set_timer(STALL_S_MAX)
        else:
            self._transport.abort()

    def _close(self, *, lingers: bool) -> None:
        transport = self._transport
        if transport.is_closing():
            return
        if self._has_ended or not (lingers and transport.can_write_eof()):
            self._set_timer(STALL_S_MAX)
            self._writer.close()
        else:
            self._set_timer(STALL_S_MAX if transport.get_write_buffer_size() else LINGER_S)
            self._read(True)
            with suppress(OSError):  # the client has gone
                transport.write_eof()


def _socket_of(transport: asyncio.BaseTransport, now_s: float) -> SocketInfo:
    ends = [transport.get_extra_info(end) or ("?", 0) for end in ("peername", "sockname")]
    peer, local = (str(Address(*end[:2])) for end in ends)
    socket = transport.get_extra_info("socket")
    return SocketInfo(peer, local, socket.fileno() if socket else -1, now_s)
