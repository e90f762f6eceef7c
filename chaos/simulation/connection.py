"""An in-memory TCP connection: two asyncio transports, joined by a pipe in each direction.

Bytes arrive in order, but not necessarily in the chunks in which they were written. A pipe plays
the role of the kernel: it carries bytes, the end of the stream, or a reset. Its events belong to no
process, so they continue while the sender is paused or dead. An endpoint calls its protocol in the
endpoint's own process.
"""

import asyncio
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextvars import Context
from functools import partial
from typing import Protocol

from chaos.faults.packet_loss import LossRecovery
from chaos.simulation.links import PACKET_BYTES, Cut, SimulatedLink, SimulatedStream
from chaos.simulation.loop import VirtualLoop
from chaos.simulation.process import Process
from chaos.simulation.trace import EventTrace
from dynamo.core.ids import Address
from dynamo.rpc.wire import ProtocolFactory

# The combined size of both kernels' socket buffers. Any excess counts as the transport's buffer.
KERNEL_BYTES_MAX = 256 * 1024

DEFAULT_HIGH_BYTES = 64 * 1024


class PipeSignal:
    """The end of the stream (`FINISH`), or a TCP reset (`RESET`), on its way through a pipe."""


FINISH = PipeSignal()
RESET = PipeSignal()

Travelling = bytes | PipeSignal

_OF_NO_PROCESS = Context()


class ConnectionObserver(Protocol):
    """Observes the bytes that one end of a connection sends and receives, and its closing."""

    def on_opened(self, end: "Endpoint") -> None: ...
    def on_sent(self, data: bytes) -> None: ...
    def on_received(self, data: bytes) -> None: ...
    def on_closed(self) -> None: ...


class Host:
    """A machine, with at most one process that uses the network.

    Attributes:
        name: the host name, as used in addresses.
        process: the process that runs on this host; None if there is none.
        powered: the machine is on, so its kernel responds even without a process.
        listening: the protocol factory for each listening port.
        ends: this host's endpoints of its connections.
        follows: other hosts whose network faults also apply to the connections that this host
            opens.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.process: Process | None = None
        self.powered = True
        self.listening: dict[int, ProtocolFactory] = {}
        self.ends: list[Endpoint] = []
        self.follows: tuple[str, ...] = ()
        self._ports_used = 49151

    def next_port(self) -> int:
        """A new local port, for a connection that this host opens."""
        self._ports_used += 1
        return self._ports_used

    def track_connection(self, end: "Endpoint") -> None:
        """Track a connection, and discard the closed ones."""
        self.ends = [other for other in self.ends if not other.gone]
        self.ends.append(end)


class Pipe:
    """One direction of a connection."""

    def __init__(
        self,
        loop: VirtualLoop,
        link: SimulatedLink,
        streams: Sequence[SimulatedStream],
        trace: EventTrace,
        name: str,
    ) -> None:
        self.receiver: Endpoint
        self.sender: Endpoint
        self.link = link
        self.streams = streams
        self.bytes_under_way = 0
        self._loop = loop
        self._trace = trace
        self._name = name
        self._queue: deque[tuple[float, Travelling]] = deque()
        self._recovery = LossRecovery(self._loses_packet)
        self._unrecovered: deque[Travelling] = deque()
        self._waiting = False
        self._broken = False
        self.is_held = False

    def release(self) -> None:
        """Clear `is_held`, and resume the deliveries that it has held back."""
        self.is_held = False
        if self._queue and not self._waiting:
            self._wait()

    def send(self, item: Travelling) -> None:
        """Send bytes or a `PipeSignal`. Items arrive in the order in which they were sent."""
        if isinstance(item, bytes):
            self.bytes_under_way += len(item)
        if self.link.bottleneck is None or item is RESET:
            self._travel(item)
        elif isinstance(item, PipeSignal):
            self.link.bottleneck.send(self, 0, partial(self._travel, item))
        elif not self._broken:
            for at in range(0, len(item), PACKET_BYTES):
                packet = item[at : at + PACKET_BYTES]
                self.link.bottleneck.send(self, len(packet), partial(self._travel, packet))

    def _travel(self, item: Travelling) -> None:
        """Put an item on the link. It waits if it, or an item before it, loses a packet."""
        if isinstance(item, bytes) and any(stream.loses_packet for stream in self.streams):
            self._recovery.send(self._loop.time(), len(item))
        if item is RESET or (self._recovery.retry_at_s is None and not self._unrecovered):
            self._enqueue(item)
        else:
            self._unrecovered.append(item)
            self._recover_loss()

    def _loses_packet(self) -> bool:
        return any(stream.loses_packet() for stream in self.streams if stream.loses_packet)

    def _recover_loss(self) -> None:
        self._recovery.retransmit_if_due(self._loop.time())
        if (retry_at_s := self._recovery.retry_at_s) is not None:
            self._loop.call_at(retry_at_s, self._recover_loss, context=_OF_NO_PROCESS)
            return
        while self._unrecovered:
            self._enqueue(self._unrecovered.popleft())

    def _enqueue(self, item: Travelling) -> None:
        if self._broken and item is not RESET:
            return
        due_s = self._loop.time() + self.link.draw_latency_s()
        for stream in self.streams:
            if stream.delay_s:
                due_s += stream.delay_s()
        self._queue.append((due_s, item))
        if not self._waiting:
            self._wait()

    def stop(self) -> None:
        """Drop the bytes in flight and all later ones, since TCP delivers nothing after a gap.

        A reset still gets through.
        """
        self._broken = True
        self._queue.clear()
        if self.link.bottleneck:
            self.link.bottleneck.drop(self)

    def _wait(self) -> None:
        self._waiting = True
        self._loop.call_at(self._queue[0][0], self._arrive, context=_OF_NO_PROCESS)

    def _arrive(self) -> None:
        """Deliver the queued items that are due, unless the pipe is held, cut or reset."""
        self._waiting = False
        if not self._queue or self.is_held:
            return
        cut = self.link.cut
        for stream in self.streams:
            if stream.resets:
                self.sender.reset()
                return
            cut = cut or stream.cut
        if cut is Cut.STALL:
            self._waiting = True
            self.link.stalled.append(self._arrive)
            return
        if cut is Cut.DROP:
            self._trace.add_to_digest(f"{self._name} lost")
            self.stop()
            return
        now_s = self._loop.time()
        while self._queue and self._queue[0][0] <= now_s:
            self.receiver.receive(self._queue.popleft()[1])
        if self._queue:
            self._wait()


class Endpoint(asyncio.Transport):
    """One end of a simulated connection. To a protocol it looks like asyncio's TCP transport.

    Attributes:
        process: the simulated process that owns this end.
        gone: the protocol's `connection_lost` has been called, or never will be.
        tap: an observer of the bytes sent and received, if any.
        resets_on_close: closing drops the bytes in flight, as with an `SO_LINGER` time of zero.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        process: Process,
        host: Host,
        out: Pipe,
        here: Address,
        there: Address,
        trace: EventTrace,
    ) -> None:
        super().__init__({"sockname": tuple(here), "peername": tuple(there)})
        self.process = process
        self.gone = False
        self.resets_on_close = False
        self.tap: ConnectionObserver | None = None
        self._loop = loop
        self._host = host
        self._out = out
        self._in: Pipe
        self._trace = trace
        self._name = f"{there}>{here}"
        self._protocol = asyncio.Protocol()  # until `attach_protocol`
        self._inbox = bytearray()
        self._finished = False
        self._reading = True
        self._pumping = False
        self._closing = self._is_loss_told = False
        self._has_sent_eof = False
        self._writing_paused = False
        self._low_bytes = DEFAULT_HIGH_BYTES // 4
        self._high_bytes = DEFAULT_HIGH_BYTES

    def attach_protocol(self, pipe: Pipe, protocol: asyncio.Protocol) -> None:
        """Call the protocol's `connection_made`, and start passing it the bytes from `pipe`."""
        self._in = pipe
        self._protocol = protocol
        protocol.connection_made(self)
        if self._is_loss_told:  # a paused process may see the reset before it accepts
            protocol.connection_lost(ConnectionResetError("connection reset by peer"))
        self._pump_soon()

    @property
    def outgoing(self) -> Pipe:
        """The pipe that this end sends through."""
        return self._out

    def sends_through(self, stream: SimulatedStream) -> bool:
        """Whether the bytes that this end sends pass through `stream`."""
        return any(stream is own for own in self._out.streams)

    def set_extra_info(self, name: str, value: object) -> None:
        """Set the value that `get_extra_info(name)` returns."""
        self._extra[name] = value  # type: ignore[attr-defined]

    # -- called by the protocol --------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not isinstance(data, (bytes, bytearray, memoryview)):
            raise TypeError(f"data must be a bytes-like object, not {type(data).__name__}")
        if self._has_sent_eof:
            raise RuntimeError("Cannot call write() after write_eof()")
        if data and not self._closing:
            self._out.send(bytes(data))
            if self.tap:
                self.tap.on_sent(bytes(data))
            self._pause_writing()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not (self._closing or self._has_sent_eof):
            self._has_sent_eof = True
            self._out.send(FINISH)

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._reading = False
            if self.get_write_buffer_size() == 0:
                self._finish()

    def abort(self) -> None:
        if not self.gone:
            self._closing = True
            self._out.stop()
            self._out.send(RESET)
            self._lose(None)

    def is_closing(self) -> bool:
        return self._closing

    def is_reading(self) -> bool:
        return self._reading and not self._closing

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        if not self._closing:
            self._reading = True
            self._pump_soon()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if high is None:
            high = DEFAULT_HIGH_BYTES if low is None else 4 * low
        self._high_bytes = high
        self._low_bytes = high // 4 if low is None else low
        self._pause_writing()

    def get_write_buffer_size(self) -> int:
        return max(0, self._out.bytes_under_way - KERNEL_BYTES_MAX)

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low_bytes, self._high_bytes

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    # -- called by the network ---------------------------------------------------------------------

    def receive(self, item: Travelling) -> None:
        """Take bytes or a signal from the pipe, as this host's kernel would."""
        if not self._host.powered:
            return
        if self.gone:
            # This end is closed, so the kernel responds to data with a reset.
            if isinstance(item, bytes):
                self._out.send(RESET)
        elif isinstance(item, bytes):
            self._inbox += item
            self._pump_soon()
        elif item is FINISH:
            self._finished = True
            self._pump_soon()
        else:
            self.on_kernel_reset(ConnectionResetError("connection reset by peer"))

    def on_kernel_reset(self, error: OSError) -> None:
        """Handle a reset by the kernel. Unread data is lost."""
        self._inbox.clear()
        self._out.stop()
        self._closing = True
        self._lose(error)

    def reset(self) -> None:
        """Reset the connection at both ends, as a proxy between them would."""
        for end in (self, self._out.receiver):
            end.on_kernel_reset(ConnectionResetError("connection reset by peer"))

    def close_on_process_death(self, *, silent: bool) -> None:
        """Close this end because its process has died. With `silent`, the peer is not notified."""
        if not self.gone:
            self.gone = True
            if silent:
                self._out.stop()
            elif self.resets_on_close:
                self._out.stop()
                self._out.send(RESET)
            else:
                self._out.send(RESET if self._inbox else FINISH)

    # -- internals ---------------------------------------------------------------------------------

    def _in_process(self, callback: Callable[..., object], *args: object) -> None:
        self._loop.call_soon(callback, *args, context=self.process.context)

    def _pump_soon(self) -> None:
        if not self._pumping and self._reading and (self._inbox or self._finished):
            self._pumping = True
            self._in_process(self._pump)

    def _pump(self) -> None:
        """Pass the received bytes to the protocol: either all of them, or a random prefix."""
        self._pumping = False
        if not self._reading or self._closing:
            return
        if self._inbox:
            data = bytes(self._inbox[: self._in.link.draw_piece_size(len(self._inbox))])
            del self._inbox[: len(data)]
            self._in.bytes_under_way -= len(data)
            self._trace.add_to_digest(f"{self._name} {len(data)} {zlib.crc32(data):08x}")
            self._in.sender.on_peer_read()
            if self.tap:
                self.tap.on_received(data)
            self._tell(self._protocol.data_received, data)
            self._pump_soon()
        elif self._finished:
            self._reading = False
            if not self._tell(self._protocol.eof_received):
                self.close()

    def _tell(self, method: Callable[..., object], *args: object) -> object:
        try:
            return method(*args)
        except Exception as error:
            # As in asyncio, a protocol that raises loses its connection, and the error is reported
            # to the loop.
            message = f"protocol {type(self._protocol).__name__} raised an exception"
            self._loop.call_exception_handler({"message": message, "exception": error})
            self.abort()
            return True

    def on_peer_read(self) -> None:
        """The peer has read some of this end's bytes, so finish closing or resume writing."""
        if self._closing and self.get_write_buffer_size() == 0 and not self.gone:
            self._finish()
        elif self._writing_paused and self.get_write_buffer_size() <= self._low_bytes:
            self._writing_paused = False
            self._in_process(self._protocol.resume_writing)

    def _pause_writing(self) -> None:
        if not self._writing_paused and self.get_write_buffer_size() > self._high_bytes:
            self._writing_paused = True
            self._protocol.pause_writing()

    def _finish(self) -> None:
        if self.resets_on_close:
            self.abort()
        else:
            self._out.send(FINISH)
            self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        if not self.gone:
            self.gone = True
            self._reading = False
            self._in_process(self._say_lost, error)

    def _say_lost(self, error: Exception | None) -> None:
        self._is_loss_told = True
        if self.tap:
            self.tap.on_closed()
        self._protocol.connection_lost(error)
