"""The outgoing end of a connection, which sends calls and matches replies by call ID.

For speed, a call has no future, task or timer of its own. It is an entry in a dict until its reply
arrives, the connection ends, or a timer shared by all calls finds its deadline passed.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.core.ids import NodeId
from dynamo.core.sizes import SPARE_ROOM_FRAME_BYTES_MAX
from dynamo.errors import (
    BadRequest,
    DynamoError,
    HandshakeRefused,
    Overloaded,
    PeerError,
    PeerLost,
    PeerUnreachable,
    ProtocolError,
    RequestError,
)
from dynamo.rpc.connection import BULK_BYTES_MIN, PeerConnection, PeerConnections
from dynamo.rpc.failures import to_error
from dynamo.rpc.frames import FRAME_BYTES_MAX, Body, FrameEncoder, parse_reply
from dynamo.rpc.handshake import HANDSHAKE_S_MAX, HandshakeParty, PeerProcess
from dynamo.rpc.instances import NodeIdClaim, PeerProcessRegistry
from dynamo.rpc.messages.base import Failed, GoAway, R, Reply, Request

log = logging.getLogger(__name__)

OnReply = Callable[[NodeId, R | DynamoError], None]
"""Called once with the peer and the outcome of a call: its reply, the error of the peer's handler,
a `PeerError` if it was lost or never sent, `Overloaded` at a limit of the connection, or
`BadRequest` if it is too large."""

SWEEP_PAUSE_S = 0.02
"""Calls time out at most this long after their deadlines."""

BULK_RECENT_S = 10.0
"""For this long after bulk data has moved on a connection, it may be the cause of a delay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeersLimits:
    """Limits of the connections that this node dials.

    Attributes:
        calls_in_flight_max: unanswered calls on one connection.
        write_buffer_bytes_max: bytes that a peer has not read yet; one frame may exceed this.
            Behind large frames, small requests may take a quarter as much again.
        frame_bytes_max: largest frame in either direction.
        dial_timeout_s: for connecting and the handshake together, because a proxy may connect and
            then stay silent. The handshake alone never gets more than `HANDSHAKE_S_MAX`.
    """

    calls_in_flight_max: int = 8192
    write_buffer_bytes_max: int = 64 * 2**20
    frame_bytes_max: int = FRAME_BYTES_MAX
    dial_timeout_s: float = HANDSHAKE_S_MAX


class LinkActivity(Struct, frozen=True, gc=False):
    """Recent traffic on a connection, which distinguishes a busy peer from a silent one.

    Attributes:
        since_reply_s: the time since the last reply.
        since_bulk_received_s: the time since a part of a large reply arrived.
        bulk_sending_s: how much longer large requests may occupy the connection.
        since_bulk_sent_s: the time since they should have been transmitted; negative until then.
    """

    since_reply_s: float = math.inf
    since_bulk_received_s: float = math.inf
    bulk_sending_s: float = 0.0
    since_bulk_sent_s: float = math.inf


class OutgoingConnections(PeerConnections):
    """The state that all `OutgoingConnection`s of a node share.

    Attributes:
        requests_out: number of calls sent.
        replies_late: number of replies that came after the call had timed out.
        on_answer: called with a peer and the time, once for the replies that arrive together.
        on_failure: called with a peer when a call timed out, a connection with open calls ended, or
            a dial failed.
        on_bulk_delayed: called with a peer whose reply was late while bulk data was moving,
            and whether its connection is being reset for that reason.
        on_crowded_out: called with a peer whose large replies kept arriving while its reply to a
            heartbeat did not.
    """

    def __init__(
        self, identity: HandshakeParty, instances: PeerProcessRegistry, limits: PeersLimits
    ) -> None:
        super().__init__()
        self.identity = identity
        self.instances = instances
        self.limits = limits
        self.encoder = FrameEncoder(limits.frame_bytes_max)
        self.requests_out = 0
        self.replies_late = 0
        self.on_answer: Callable[[NodeId, float], None] = lambda _node, _now_s: None
        self.on_failure: Callable[[NodeId], None] = lambda _node: None
        self.on_bulk_delayed: Callable[[NodeId, bool], None] = lambda _node, _is_reset: None
        self.on_crowded_out: Callable[[NodeId], None] = lambda _node: None

    def on_connection_lost(self, caller: "OutgoingConnection") -> None:
        """The connection of `caller` has ended. Its open calls fail after this."""
        raise NotImplementedError


class OutgoingConnection(PeerConnection):
    """A connection that this node dialled.

    Attributes:
        node: the peer.
        handshake_done: the result of the handshake: None if accepted, else the error.
        is_announced: `on_connected` was called, so `on_lost` must follow.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, owner: OutgoingConnections, node: NodeId
    ) -> None:
        super().__init__(loop, owner, owner.limits.frame_bytes_max)
        self._caller_owner = owner
        self._encoder = owner.encoder
        self._calls_max = owner.limits.calls_in_flight_max
        self.node = node
        self.is_announced = False
        self.handshake_done: asyncio.Future[PeerError | None] = loop.create_future()
        # By call id: the callback, the deadline and the expected replies.
        self._calls: dict[int, tuple[OnReply[Any], float, frozenset[type[Reply]]]] = {}
        self._last_id = 0
        self._is_last_call_alone = False  # it was made after the end of the call before it
        self._sweep_at_s = math.inf
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._unsent_bytes_max = owner.limits.write_buffer_bytes_max
        self._small_unsent_bytes_max = self._unsent_bytes_max
        self._hello_s = 0.0
        self._is_peer_stopping = False
        self._level_max = LEVEL_MIN

    # -- handshake --

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if refusal := self._caller_owner.identity.certificate_refusal(self.node, self.proven):
            self._end_handshake(HandshakeRefused(f"{self.address}: {refusal}"))
            self.abort()
            return
        self._hello_s = self._loop.time()
        self.write(self._caller_owner.identity.encode_hello(self.node), is_alone=True)

    def handle_hello(self, body: Body) -> None:
        now_s = self._loop.time()
        identity = self._caller_owner.identity
        try:
            self._admit(identity.check_answer(body, self.node, self.proven), now_s)
        except PeerError as error:
            self._end_handshake(error)
            self.abort()
        else:
            self._end_handshake(None)

    def _admit(self, process: PeerProcess, now_s: float) -> None:
        took_s = now_s - self._hello_s
        if took_s > HANDSHAKE_S_MAX:
            # This process itself must have been paused, else the dial would have timed out.
            raise PeerUnreachable(
                f"handshake with {self.node} at {self.address} took too long ({took_s:.3g} s)"
            )
        claim = NodeIdClaim(node=self.node, process=process, heard_s=now_s, end=self.abort)
        rival = self._caller_owner.instances.register_connection(claim)
        if rival is not None:
            raise HandshakeRefused(
                f"{self.node} is already running at {rival.process.address}, and another process"
                f" is using its ID at {process.address}"
            )
        self._id_holder = claim
        self._level_max = process.program.can

    def on_protocol_error(self, error: ProtocolError) -> None:
        self._end_handshake(
            PeerUnreachable(f"protocol error from {self.node} at {self.address}: {error}")
        )
        super().on_protocol_error(error)

    def _end_handshake(self, outcome: PeerError | None) -> None:
        if not self.handshake_done.done():
            self.handshake_done.set_result(outcome)

    # -- calls --

    def send(self, request: Request[R], timeout_s: float, on_reply: OnReply[R]) -> None:
        """Call the peer. `on_reply` is always called once, after this method has returned."""
        if (
            self._ended
            or self._is_peer_stopping
            or timeout_s <= 0
            or request.level > self._level_max
            or len(self._calls) >= self._calls_max
            or (self._unsent_bytes >= self._unsent_bytes_max and self._is_full(request))
        ):
            self._loop.call_soon(self._deliver, on_reply, self._send_error(request, timeout_s))
            return
        call_id = self._last_id + 1
        now_s = self._loop.time()
        sent_ms = int((now_s - self._hello_s) * 1000)
        try:
            frame = self._encoder.encode(call_id, request, int(timeout_s * 1000) or 1, sent_ms)
        except BadRequest as error:
            # The traceback would keep the large request in memory as long as the error exists.
            self._loop.call_soon(self._deliver, on_reply, error.with_traceback(None))
            return
        self._last_id = call_id
        self._caller_owner.requests_out += 1
        deadline_s = now_s + timeout_s
        self._calls[call_id] = (on_reply, deadline_s, request.replies)
        if (frame_bytes := len(frame)) >= BULK_BYTES_MIN:
            self._bulk_moved_s = now_s
            bytes_max = self._unsent_bytes_max
            if frame_bytes > SPARE_ROOM_FRAME_BYTES_MAX and self._unsent_bytes < bytes_max:
                unsent_bytes = self._unsent_bytes + frame_bytes
                self._small_unsent_bytes_max = max(unsent_bytes, bytes_max) + bytes_max // 4
        was_alone = self._is_last_call_alone
        self._is_last_call_alone = call_id - 1 not in self._calls
        self.write(frame, was_alone and self._is_last_call_alone)
        if deadline_s < self._sweep_at_s:
            self._sweep_by(deadline_s)

    def activity(self) -> LinkActivity:
        """The recent traffic on this connection."""
        assert self._id_holder is not None, "the handshake is over"
        now_s = self._loop.time()
        return LinkActivity(
            now_s - self._id_holder.heard_s,
            now_s - self._bulk_received_s,
            max(self._bulk_sent_s - now_s, 0.0),
            now_s - self._bulk_sent_s,
        )

    def report_delay(self, *, is_reset: bool = False) -> None:
        """Note that a reply is late. If bulk data has been moving, the link may be slow."""
        if self._loop.time() - self._bulk_moved_s <= BULK_RECENT_S:
            self._caller_owner.on_bulk_delayed(self.node, is_reset)

    def has_received_bulk_within(self, duration_s: float) -> bool:
        """Whether part of a large reply has arrived that recently."""
        return self._loop.time() - self._partial_frame_s < duration_s

    @property
    def _written_id(self) -> int:
        """The id of the last call passed to the writer. Later calls are still in the outbox."""
        return self._last_id - len(self._outbox)

    def _is_full(self, request: Request[Any]) -> bool:
        """Recount the bytes not yet sent to the peer, and return whether they reach the limit."""
        if self._transport is not None:
            self._unsent_bytes = self._writer.unsent_bytes + sum(map(len, self._outbox))
        if any(
            type(field) is bytes and len(field) > SPARE_ROOM_FRAME_BYTES_MAX
            for field in astuple(request)
        ):
            return self._unsent_bytes >= self._unsent_bytes_max
        return self._unsent_bytes >= self._small_unsent_bytes_max

    def _send_error(self, request: Request[Any], timeout_s: float) -> PeerError | RequestError:
        if self._ended:
            return PeerUnreachable(f"connection to {self.node} is closed")
        if self._is_peer_stopping:
            return PeerUnreachable(f"{self.node} is shutting down")
        if timeout_s <= 0:
            return PeerUnreachable(f"timed out before the request was sent to {self.node}")
        if request.level > self._level_max:
            return PeerUnreachable(
                f"{self.node} runs an older release that does not support this request"
            )
        return Overloaded(
            f"too many pending requests to {self.node}: {len(self._calls)} awaiting a reply,"
            f" {self._unsent_bytes} bytes unsent"
        )

    def handle_frames(self, bodies: list[Body], now_s: float) -> None:
        for body in bodies:
            call_id, reply = parse_reply(body)
            call = self._calls.pop(call_id, None)
            if call is not None:
                on_reply, until_s, expected = call
                if now_s >= until_s:
                    # The deadline has passed, as after a pause of this process. Report a timeout:
                    # the reply may hold a value that has since been deleted, and its tombstone
                    # collected.
                    self._caller_owner.replies_late += 1
                    self._deliver(on_reply, PeerLost(f"{self.node} did not reply in time"))
                elif reply is not None and type(reply) in expected:
                    self._deliver(on_reply, reply)
                elif type(reply) is Failed:
                    self._deliver(on_reply, to_error(reply))
                else:
                    text = f"{self.node} sent a reply that does not match the request"
                    self._deliver(on_reply, PeerLost(text))
            elif 0 < call_id <= self._written_id:
                self._caller_owner.replies_late += 1
            elif type(reply) is GoAway:
                self._give_up_after(reply.last_call_id)
            else:
                raise ProtocolError(f"received a reply for unknown call ID {call_id}")
        self._caller_owner.on_answer(self.node, now_s)
        if self._is_peer_stopping and not self._calls:
            self.abort()

    def _give_up_after(self, last_id: int) -> None:
        self._is_peer_stopping = True
        for call_id in [call_id for call_id in self._calls if call_id > last_id]:
            on_reply, _, _ = self._calls.pop(call_id)
            self._deliver(on_reply, PeerUnreachable(f"{self.node} is shutting down"))

    def _deliver(self, on_reply: OnReply[Any], outcome: Reply | DynamoError) -> None:
        try:
            on_reply(self.node, outcome)
        except Exception:
            # A failing callback must not affect the other calls of this connection.
            log.exception("reply callback failed", extra={"peer": self.node})

    # -- timeouts and lost connections --

    def _sweep_by(self, deadline_s: float) -> None:
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        self._sweep_at_s = max(deadline_s, self._loop.time() + SWEEP_PAUSE_S)
        self._sweep_timer = self._loop.call_at(self._sweep_at_s, self._give_up_expired)

    def _give_up_expired(self) -> None:
        self._sweep_timer = None
        self._sweep_at_s = math.inf
        now_s = self._loop.time()
        expired = [call_id for call_id, (_, until_s, _) in self._calls.items() if until_s <= now_s]
        given_up = [self._calls.pop(call_id)[0] for call_id in expired]
        if self._calls:
            self._sweep_by(min(until_s for _, until_s, _ in self._calls.values()))
        if given_up:
            self.report_delay()
            self._caller_owner.on_failure(self.node)
        for on_reply in given_up:
            self._deliver(on_reply, PeerLost(f"{self.node} did not reply in time"))

    def handle_end(self) -> None:
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        if self._id_holder is not None:
            self._caller_owner.instances.unregister_connection(self._id_holder)
        # With TLS 1.3, only the listener learns that it has refused a certificate, and why.
        hint = (
            ""
            if self.proven is None
            else "; check its log to see whether it rejected this node's certificate"
        )
        self._end_handshake(
            PeerUnreachable(
                f"{self.node} at {self.address} closed the connection during the handshake{hint}"
            )
        )
        self._caller_owner.on_connection_lost(self)
        calls = self._calls
        self._calls = {}
        if calls:
            self._caller_owner.on_failure(self.node)
        for call_id, (on_reply, _, _) in calls.items():
            self._deliver(on_reply, self._connection_lost_error(call_id))

    def _connection_lost_error(self, call_id: int) -> PeerError:
        if call_id > self._written_id:
            return PeerUnreachable(f"connection to {self.node} closed before the request was sent")
        return PeerLost(f"connection to {self.node} closed before a reply was received")
