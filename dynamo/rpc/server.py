"""A node's RPC server, which handles incoming peer connections.

It never sends requests. The handler runs in the event loop and may answer at once or later (a write
is answered when it is durable), so replies need not have the order of their requests. Malformed
bytes only end the connection of the peer that sent them.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec import Struct

from dynamo.core.ids import Address, NodeId
from dynamo.errors import BadRequest, DynamoError, NotReady, ProtocolError, RequestError
from dynamo.rpc.connection import PeerConnection, PeerConnections, wait_until_closed
from dynamo.rpc.failures import to_failed
from dynamo.rpc.frames import FRAME_BYTES_MAX, Body, Frame, FrameEncoder, parse_request
from dynamo.rpc.handshake import HandshakeParty, encode_refusal
from dynamo.rpc.instances import NodeIdClaim, PeerProcessRegistry
from dynamo.rpc.messages.base import GoAway, Reply, Request
from dynamo.rpc.transit import SendTimeEstimator
from dynamo.rpc.wire import ListeningPort, Wire

log = logging.getLogger(__name__)

Respond = Callable[[Reply | DynamoError], None]
"""Answers one request with its reply or an error. Called once, at any time; does nothing if the
connection has ended."""


class IncomingCall(Struct, frozen=True):
    """The sender of a request, and how to answer it.

    Attributes:
        node: a peer, or this node itself.
        deadline_s: time on the loop's clock after which the sender does not wait any more.
        respond: to be called with the answer, once, immediately or later.
        sent_s: when a peer sent the request, on the loop's clock (`transit.py`).
    """

    node: NodeId
    deadline_s: float
    respond: Respond
    sent_s: float = math.inf


Handler = Callable[[Any, IncomingCall], None]
"""Answers one type of request. If it raises an error, this becomes the answer."""

Handlers = Mapping[type[Request[Any]], Handler]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerLimits:
    """Limits of the connections that peers dial.

    Attributes:
        requests_in_flight_max: unanswered requests of one connection. At the limit, nothing more is
            read from it.
        reply_buffer_bytes_max: bytes of replies that a peer has not read yet. At the limit, none of
            its requests are read or handled.
        frame_bytes_max: largest frame in either direction.
        handshake_timeout_s: how long a new connection may take to send its hello. Limits the cost
            of idle connections; the dialler limits the age of a hello (`HANDSHAKE_S_MAX`).
        connections_max: further connections are closed at once.
    """

    requests_in_flight_max: int = 1024
    reply_buffer_bytes_max: int = 64 * 2**20
    frame_bytes_max: int = FRAME_BYTES_MAX
    handshake_timeout_s: float = 5.0
    connections_max: int = 4096


DEFAULT_LIMITS = ServerLimits()


class RpcServer(PeerConnections):
    """Listens for peers and passes their requests to the handlers.

    Attributes:
        requests_in: requests passed to the handler.
        requests_expired: requests whose deadline had passed before they were handled. They get no
            reply, because the peer no longer waits.
        refused: refused handshakes.
        on_hello: called after each accepted handshake, with the peer and the id of its process's
            start.
    """

    def __init__(
        self,
        wire: Wire,
        identity: HandshakeParty,
        instances: PeerProcessRegistry,
        handlers: Handlers,
        *,
        limits: ServerLimits = DEFAULT_LIMITS,
    ) -> None:
        super().__init__()
        self.identity = identity
        self.instances = instances
        self.handlers = handlers
        self.limits = limits
        self.encoder = FrameEncoder(limits.frame_bytes_max)
        self.requests_in = 0
        self.requests_expired = 0
        self.refused = 0
        self.on_hello: Callable[[NodeId, bytes], None] = lambda _node, _start: None
        self._wire = wire
        self._listener: ListeningPort | None = None
        self._in_use: dict[NodeId, _PeerConnection] = {}

    @property
    def callers(self) -> Set[NodeId]:
        """The peers that have sent a request over a connection that is still open."""
        return self._in_use.keys()

    async def start(self, address: Address) -> None:
        """Listen.

        Raises:
            OSError: the address is in use or not of this machine.
        """
        loop = asyncio.get_running_loop()
        self._listener = await self._wire.listen(address, lambda: _PeerConnection(loop, self))

    async def drain(self) -> None:
        """Tell all peers which of their calls will be answered, and wait until they hang up.

        Otherwise a peer could not tell whether a call that was on its way had an effect. Hanging up
        is left to the peer: if this node closed a socket with unread bytes, the replies written to
        it could be discarded.
        """
        self.closed = True
        connections = [
            connection for connection in self._open if isinstance(connection, _PeerConnection)
        ]
        for connection in connections:
            connection.send_go_away()
        await wait_until_closed(connections)

    async def close(self) -> None:
        """Stop listening, end all connections and wait until they are gone."""
        self.closed = True
        if self._listener is not None:
            self._listener.close()
        await self.close_connections()

    def on_first_request(self, node: NodeId, connection: "_PeerConnection") -> None:
        """`connection` received its first request, so end an older connection of the same node.

        A node uses one connection to each peer. One that it gave up during a network partition may
        look open here for ever. The first request decides and not the hello, because a delayed
        hello on an old connection must not end the one in use.
        """
        older = self._in_use.get(node)
        self._in_use[node] = connection
        if older is not None:
            older.abort()

    def on_disconnected(self, node: NodeId, connection: "_PeerConnection") -> None:
        """`connection` has ended."""
        if self._in_use.get(node) is connection:
            del self._in_use[node]


class _PeerConnection(PeerConnection):
    """One connection that a peer dialled."""

    def __init__(self, loop: asyncio.AbstractEventLoop, server: RpcServer) -> None:
        super().__init__(loop, server, server.limits.frame_bytes_max)
        self._server = server
        self._in_flight_max = server.limits.requests_in_flight_max
        self._unsent_bytes_max = server.limits.reply_buffer_bytes_max
        self._node = NodeId("")  # the peer, after the handshake
        self._send_times = SendTimeEstimator(0.0)
        self._handshake_timer: asyncio.TimerHandle | None = None
        self._has_sent_request = False
        # Requests that were read and not handled yet, with their times; at most those of one read.
        self._backlog: deque[tuple[float, Body]] = deque()
        self._in_flight: set[int] = set()
        self._last_id = 0
        self._is_writing_paused = False
        self._is_resuming = False

    # -- handshake --

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        limits = self._server.limits
        if self._server.connection_count > limits.connections_max:
            self.abort()
        if self._transport is not None and not self._ended:
            self._handshake_timer = self._loop.call_later(limits.handshake_timeout_s, self.abort)

    def handle_hello(self, body: Body) -> None:
        identity = self._server.identity
        now_s = self._loop.time()
        node, refusal, incompatible, process, taken_at, statement, is_probe = identity.judge_hello(
            body, self.proven
        )
        last_start = b"" if node is None else identity.last_start_of(node)
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        if node is not None and process is not None:
            claim = NodeIdClaim(node=node, process=process, heard_s=now_s, end=self.abort)
            rival = self._server.instances.register_connection(claim)
            if rival is None:
                self._id_holder = claim
                self._node = node
                self._send_times = SendTimeEstimator(now_s)
                self.write(identity.encode_welcome(node, statement))
                self._server.on_hello(node, process.start)
                return
            taken_at = rival.process.address
            statement = None
            refusal = f"{node} is already running at {taken_at}"
        if not is_probe:
            self._server.refused += 1
            self._server.warnings.log(
                "handshake refused",
                peer=f"{node or 'unnamed'} {self.address.rpartition(':')[0]}",
                address=self.address,
                reason=refusal,
                now_s=now_s,
            )
        self.write(
            encode_refusal(
                refusal,
                incompatible=incompatible,
                name_taken_at=taken_at,
                last_start=last_start,
                statement=statement,
            )
        )
        self.close()

    # -- requests --

    def handle_frames(self, bodies: list[Body], now_s: float) -> None:
        """Add requests to the backlog, and handle it as far as the limits allow."""
        server = self._server
        if server.closed:
            return
        backlog = self._backlog
        for body in bodies:
            backlog.append((now_s, body))
        while (
            backlog
            and len(self._in_flight) < self._in_flight_max
            and not (self._outbox and self._unsent_bytes >= self._unsent_bytes_max)
            and not self._is_writing_paused
            and not self._ended
        ):
            came_s, body = backlog.popleft()
            call_id, timeout_ms, sent_ms, request = parse_request(body)
            if call_id in self._in_flight:
                raise ProtocolError(f"call ID {call_id} is already in use")
            sent_s = self._send_times.sent_s(came_s, sent_ms)
            deadline_s = sent_s + timeout_ms / 1000
            if deadline_s <= self._loop.time():
                server.requests_expired += 1
                continue
            if not self._has_sent_request:
                self._has_sent_request = True
                server.on_first_request(self._node, self)
            self._in_flight.add(call_id)
            self._last_id = call_id
            server.requests_in += 1
            incoming = IncomingCall(self._node, deadline_s, partial(self._respond, call_id), sent_s)
            try:
                if request is None:
                    me = server.identity.node_id
                    raise NotReady(f"{me} runs an older release that does not support this request")
                server.handlers[type(request)](request, incoming)
            except Exception as error:
                self._fail(call_id, request, error)
        if backlog:
            self._update_reading()

    def _is_full(self, in_flight_max: int) -> bool:
        """Whether this many requests are open, or there is no room for another reply."""
        if len(self._in_flight) >= in_flight_max or self._is_writing_paused:
            return True
        # Unless the writer is blocked, one reply may be written, since nothing would end a pause.
        return self._unsent_bytes >= self._unsent_bytes_max and bool(self._outbox)

    def _respond(self, call_id: int, reply: Reply | DynamoError) -> None:
        if call_id not in self._in_flight:
            assert self._ended, "a request was answered twice"
            return
        self._in_flight.discard(call_id)
        if isinstance(reply, DynamoError):
            reply = to_failed(reply)
        try:
            frame = self._server.encoder.encode(call_id, reply)
        except Exception as error:
            frame = self._encoding_failure_reply(call_id, error)
        is_latest = call_id == self._last_id and not self._backlog
        self.write(frame, is_latest and call_id - 1 not in self._in_flight)
        if self._is_reading_paused:
            self._update_reading()

    def _encoding_failure_reply(self, call_id: int, error: Exception) -> Frame:
        """The error reply that replaces one that cannot be encoded."""
        if isinstance(error, BadRequest):  # the reply is too large
            self._server.warnings.log(
                "failed to send a reply",
                peer=self._node,
                address=self.address,
                reason=str(error),
                now_s=self._loop.time(),
            )
        else:
            log.error("failed to send a reply", extra={"peer": self._node}, exc_info=error)
        text = f"{self._server.identity.node_id} failed to send its reply: {error}"
        return self._server.encoder.encode(call_id, to_failed(RequestError(text)))

    def _fail(self, call_id: int, request: Request[Any] | None, error: Exception) -> None:
        if not isinstance(error, DynamoError):
            kind = type(request).__name__
            log.error(
                "request handler failed",
                extra={"peer": self._node, "request": kind},
                exc_info=error,
            )
            error = RequestError(
                f"{self._server.identity.node_id} failed to handle a {kind} request"
            )
        if call_id in self._in_flight:
            self._respond(call_id, error)

    # -- flow control --

    def handle_backpressure(self) -> None:
        if self._unsent_bytes > self._unsent_bytes_max and self._writer.is_blocked:
            self._is_writing_paused = True
        if self._is_reading_paused or self._is_writing_paused:
            self._update_reading()

    def handle_unblocked(self) -> None:
        self._is_writing_paused = False
        self._update_reading()

    def _update_reading(self) -> None:
        """Pause or resume reading, by the numbers of open requests and unread bytes."""
        if self._ended or self._transport is None:
            return
        if not self._is_reading_paused:
            if self._backlog or self._is_full(self._in_flight_max):
                self._is_reading_paused = True
                self._transport.pause_reading()
        # Resume only at half the limit, so that reading does not pause again with every request.
        elif not self._is_resuming and not self._is_full(self._in_flight_max // 2 + 1):
            # Resume in the next event loop iteration. This may run inside a handler that
            # `handle_frames` has called, and that method must not be re-entered.
            self._is_resuming = True
            self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._is_resuming = False
        try:
            self.handle_frames([], self._loop.time())
        except ProtocolError as error:
            self.on_protocol_error(error)
        if self._is_reading_paused and not self._backlog and not self._is_full(self._in_flight_max):
            self._is_reading_paused = False
            if not self._ended and self._transport is not None:
                self._transport.resume_reading()

    def send_go_away(self) -> None:
        """Tell the peer that no further request is handled."""
        if self._id_holder is None:
            self.abort()
            return
        self._backlog.clear()
        self.write(self._server.encoder.encode(0, GoAway(self._last_id)))

    def handle_end(self) -> None:
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        self._backlog.clear()
        self._in_flight.clear()
        if self._id_holder is not None:
            self._server.instances.unregister_connection(self._id_holder)
            self._server.on_disconnected(self._id_holder.node, self)
