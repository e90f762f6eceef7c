"""A framed connection, the common base of both ends, and the set of open connections.

The first frame is the handshake. All frames written in one iteration of the event loop leave in one
system call, except that a large value is written separately to avoid copying it. While calls do not
overlap, their frames are sent at once, which saves an iteration. Malformed bytes end the
connection. This is an `asyncio.Protocol` because streams cost 18 us per call instead of 4.

Frames are sent whole and in order, so a large one delays those behind it. The following rely on
that order, and would have to change before frames could be interleaved or use a second connection:

* The majority rule takes the reply to a later probe as proof that a peer has received a write,
  unless the write travels in pieces (`node/requests/primary_wait.py`).
* A ping that follows data measures the delay of that data (`node/transfers/measured_link.py`).
* `GoAway` names the last call that was handled, so that all later ones can safely be retried.
* `OutgoingConnection._written_id` separates the calls that may have been sent from the others.
* `RpcServer.on_first_request` closes a peer's previous connection, assuming that it has only one.
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from typing import cast

from dynamo.core.encoding.spliced import SplicedBytes
from dynamo.errors import ProtocolError
from dynamo.net.writer import PIECE_BYTES, PacedWriter
from dynamo.rpc.frames import Body, Frame, FrameDecoder
from dynamo.rpc.handshake import HELLO_BYTES_MAX
from dynamo.rpc.instances import NodeIdClaim
from dynamo.tls.names import verified_peer_uri

log = logging.getLogger(__name__)

CLOSE_GRACE_S = 1.0
"""How long a closing connection may take to send what was written."""

BYTES_PER_S_MIN = 10 * 2**20
"""The speed by which timeouts for large states are extended. Repair also works on slower links."""

BULK_BYTES_MIN = 2**10
"""If reads and writes of this size precede a delay, the cause may be a slow link."""

_BULK_READ_BYTES_MIN = 8 * 2**10
_BULK_WRITE_BYTES_MIN = 256 * 2**10

WARNING_PAUSE_S = 60.0
WARNED_PEERS_MAX = 256


class PeerWarnings:
    """Logs problems with peers, at most one a minute for each peer."""

    def __init__(self) -> None:
        self._last_s: dict[str, float] = {}

    def log(self, message: str, *, peer: str, address: str, reason: str, now_s: float) -> None:
        """Log `message`, unless there was a warning about `peer` within the last minute."""
        if now_s - self._last_s.get(peer, -WARNING_PAUSE_S) < WARNING_PAUSE_S:
            return
        self._last_s.pop(peer, None)
        if len(self._last_s) >= WARNED_PEERS_MAX:
            oldest = next(iter(self._last_s))
            if now_s - self._last_s[oldest] < WARNING_PAUSE_S:
                return  # A host that keeps changing its name must not fill the log.
            del self._last_s[oldest]
        self._last_s[peer] = now_s
        log.warning(message, extra={"peer": peer, "address": address, "reason": reason})


class PeerConnections:
    """All connections that this node dialled, or all that peers dialled, and their counters.

    Attributes:
        bytes_in: bytes read from peers.
        bytes_out: bytes written to peers.
        protocol_errors: connections ended for malformed bytes.
        closed: shutting down, or shut down.
        warnings: logs problems with peers.
        proven_by: returns the name in the peer's certificate, given a transport.
    """

    def __init__(self) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        self.protocol_errors = 0
        self.closed = False
        self.warnings = PeerWarnings()
        self.proven_by = verified_peer_uri
        # A dict keeps the order, so that a simulation closes connections in the same order each
        # time.
        self._open: dict[PeerConnection, None] = {}

    @property
    def connection_count(self) -> int:
        """The number of open connections, including unfinished handshakes."""
        return len(self._open)

    def on_opened(self, connection: "PeerConnection") -> None:
        """Add `connection`, which has got its transport."""
        self._open[connection] = None

    def on_ended(self, connection: "PeerConnection") -> None:
        """Remove `connection`, which has lost its transport."""
        self._open.pop(connection, None)

    async def close_connections(self) -> None:
        """Close all connections, and wait until they are gone."""
        connections = list(self._open)
        for connection in connections:
            connection.close()
        await wait_until_closed(connections)
        for connection in connections:
            connection.abort()
        await wait_until_closed(connections)


async def wait_until_closed(connections: Iterable["PeerConnection"]) -> None:
    """Wait until the connections are gone, at most `CLOSE_GRACE_S`."""
    waiting = [connection.lost for connection in connections if not connection.lost.done()]
    if waiting:
        await asyncio.wait(waiting, timeout=CLOSE_GRACE_S)


class PeerConnection(asyncio.Protocol):
    """Base of both ends of a connection.

    Attributes:
        lost: done when the transport is gone.
        address: the peer's address, for logs and errors.
        proven: the name in the peer's certificate; None without TLS.
    """

    _writer: PacedWriter  # exists once `_transport` is set

    def __init__(
        self, loop: asyncio.AbstractEventLoop, owner: PeerConnections, frame_bytes_max: int
    ) -> None:
        self._loop = loop
        self._owner = owner
        self._frame_bytes_max = frame_bytes_max
        self._decoder = FrameDecoder(HELLO_BYTES_MAX)
        self._id_holder: NodeIdClaim | None = None  # set by a successful handshake
        self._is_reading_paused = False
        self._transport: asyncio.Transport | None = None
        self._ended = False
        self._outbox: list[Frame] = []
        # What the writer and the transport still held after the last flush, plus the outbox.
        self._unsent_bytes = 0
        self.lost: asyncio.Future[None] = loop.create_future()
        # Large frames delay the calls behind them: when a part of one last arrived, and by when
        # those that were written should have been transmitted.
        self._bulk_received_s = self._bulk_sent_s = -math.inf
        self._bulk_moved_s = -math.inf
        self._partial_frame_s = -math.inf
        self.address = "?"
        self.proven: str | None = None

    # -- for subclasses --

    def handle_hello(self, body: Body) -> None:
        """Process the peer's first frame, and either set `_id_holder` or end the connection."""
        raise NotImplementedError

    def handle_frames(self, bodies: list[Body], now_s: float) -> None:
        """Process later frames."""
        raise NotImplementedError

    def handle_end(self) -> None:
        """Clean up after the connection ended."""
        raise NotImplementedError

    def handle_unblocked(self) -> None:
        """React to the peer having caught up with what was written."""

    def handle_backpressure(self) -> None:
        """React to a flush after which the writer is blocked or reading is still paused."""

    # -- called by asyncio --

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are no subclasses of asyncio's.
        self._transport = cast("asyncio.Transport", transport)
        self._writer = PacedWriter(self._transport, self.handle_unblocked)
        peername = transport.get_extra_info("peername")
        if isinstance(peername, tuple) and len(peername) >= 2:
            self.address = f"{peername[0]}:{peername[1]}"
        self.proven = self._owner.proven_by(transport)
        self._owner.on_opened(self)
        if self._ended or self._owner.closed:
            self.abort()

    def data_received(self, data: bytes) -> None:
        if self._ended:
            return
        size_bytes = len(data)
        self._owner.bytes_in += size_bytes
        now_s = self._loop.time()
        try:
            bodies = self._decoder.feed(data)
            if not bodies and size_bytes >= BULK_BYTES_MIN:
                self._partial_frame_s = self._bulk_moved_s = now_s
                if size_bytes >= _BULK_READ_BYTES_MIN:
                    self._bulk_received_s = now_s
            if bodies and self._id_holder is None:
                self.handle_hello(bodies.pop(0))
                self._decoder.frame_bytes_max = self._frame_bytes_max
            if bodies and self._id_holder is not None and not self._ended:
                self._id_holder.heard_s = now_s
                self.handle_frames(bodies, now_s)
        except ProtocolError as error:
            self.on_protocol_error(error)

    def eof_received(self) -> bool:
        # Half-closed connections are not used: a proxy might not pass them on.
        self.abort()
        return False

    def pause_writing(self) -> None:
        self._writer.pause()

    def resume_writing(self) -> None:
        self._writer.resume()

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended = True
        if self._transport is not None:
            self._writer.discard()
        self._owner.on_ended(self)
        if not self.lost.done():
            self.lost.set_result(None)
            self.handle_end()

    # -- out --

    def write(self, frame: Frame, is_alone: bool = False) -> None:
        """Queue `frame`. All frames of one event loop iteration are sent together.

        A frame that `is_alone`, because calls are being made one at a time, is sent at once.
        """
        self._outbox.append(frame)
        self._unsent_bytes += len(frame)
        if len(self._outbox) > 1:
            return
        if is_alone:
            self.flush()
        else:
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Pass the queued frames to the writer."""
        outbox = self._outbox
        transport = self._transport
        if not outbox or transport is None or self._ended or transport.is_closing():
            return
        self._outbox = []
        data: Frame
        if self._unsent_bytes <= PIECE_BYTES and not self._writer.is_blocked:
            data = b"".join(outbox)  # type: ignore[arg-type]  # a spliced frame would be larger
            transport.write(data)
        else:
            data = SplicedBytes(outbox)
            self._writer.send(data.pieces)
        self._owner.bytes_out += (size_bytes := len(data))
        if size_bytes >= _BULK_WRITE_BYTES_MIN:
            sent_s = self._loop.time() + size_bytes / BYTES_PER_S_MIN
            self._bulk_sent_s = max(self._bulk_sent_s, sent_s)
        self._unsent_bytes = self._writer.backlog_bytes + transport.get_write_buffer_size()
        if self._is_reading_paused or self._writer.is_blocked:
            self.handle_backpressure()

    def close(self) -> None:
        """Close the connection once the queued frames are sent. Further input is ignored."""
        self.flush()
        self._ended = True
        if self._transport is not None:
            self._writer.close()

    def abort(self) -> None:
        """End the connection at once, without sending the queued frames."""
        self._ended = True
        if self._transport is not None:
            self._transport.abort()

    def on_protocol_error(self, error: ProtocolError) -> None:
        """End the connection because the peer sent malformed bytes."""
        self._owner.protocol_errors += 1
        self._owner.warnings.log(
            "peer protocol violation",
            peer=self.address.rpartition(":")[0],
            address=self.address,
            reason=str(error),
            now_s=self._loop.time(),
        )
        self.abort()
