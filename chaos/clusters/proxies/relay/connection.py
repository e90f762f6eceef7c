"""Carries the bytes of one connection in both directions, and applies toxics to them.

Each toxic has the effect that `faults/links.py` describes and `../probes.py` checks.
"""

import asyncio
import random
import socket
import struct
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from chaos.faults.links import Stream, Toxic, ToxicKind
from chaos.faults.packet_loss import LossRecovery
from dynamo.core.ids import Address

_CHUNK_BYTES_MAX: Final = 16 * 1024
_CHUNKS_MAX: Final = 1024
"""How many chunks a latency toxic queues, as in Toxiproxy. A full queue blocks the sender."""

_UNRECOVERED_BYTES_MAX: Final = 1024 * 1024
"""How much is read ahead behind a lost packet. The sender is then blocked until the stall ends."""

_CONNECT_S_MAX: Final = 10.0
_LINGER_NEVER: Final = struct.pack("ii", 1, 0)  # closing such a socket sends a TCP reset


class Toxics:
    """The toxics (Toxiproxy's term for faults) of one proxy, which apply to all its connections."""

    def __init__(self, seed: str) -> None:
        """`seed` determines which packets are lost."""
        self.by_name: dict[str, Toxic] = {}
        self._loss = {stream: random.Random(f"{seed}/{stream}") for stream in Stream}
        self._changed = asyncio.Event()

    def select(self, kind: ToxicKind, *streams: Stream) -> list[Mapping[str, int]]:
        """The attributes of each toxic of this kind on these streams, apart from packet loss."""
        toxics = (toxic for toxic in self.by_name.values() if not toxic.loss_share)
        return [
            toxic.attributes for toxic in toxics if toxic.kind is kind and toxic.stream in streams
        ]

    def loses_packet(self, stream: Stream) -> bool:
        """Draw whether the next packet on this stream is lost."""
        share = sum(toxic.loss_share for toxic in self.by_name.values() if toxic.stream is stream)
        return share > 0 and self._loss[stream].random() < share

    def announce_change(self) -> None:
        """Wake all tasks that wait in `wait_for_change`."""
        self._changed.set()
        self._changed.clear()

    async def wait_for_change(self) -> None:
        """Return when a toxic is added, changed or removed."""
        await self._changed.wait()


class RelayedConnection:
    """A client connection and its corresponding upstream connection.

    Attributes:
        sent_bytes: the bytes that have been passed on in each direction.
    """

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, toxics: Toxics
    ) -> None:
        self.sent_bytes = Counter[Stream]()
        self._client = reader, writer
        self._writers = [writer]
        self._toxics = toxics

    async def relay(self, upstream: Address) -> None:
        """Carry bytes until both directions have ended, or the connection is broken."""
        client_reader, client_writer = self._client
        try:
            async with asyncio.timeout(_CONNECT_S_MAX):
                server_reader, server_writer = await asyncio.open_connection(*upstream)
            self._writers.append(server_writer)
            self._configure_sockets()
            pipes = (
                _Pipe(Stream.UPSTREAM, client_reader, server_writer, self._toxics, self.sent_bytes),
                _Pipe(
                    Stream.DOWNSTREAM, server_reader, client_writer, self._toxics, self.sent_bytes
                ),
            )
            async with asyncio.TaskGroup() as tasks:
                for pipe in pipes:
                    tasks.create_task(pipe.receive())
                tasks.create_task(self._fail_at_timeout())
                await asyncio.wait([tasks.create_task(pipe.deliver()) for pipe in pipes])
                raise ConnectionAbortedError  # cancels the other tasks
        except* OSError:
            pass  # both ends learn of it from `close`
        finally:
            self.close()

    def close(self) -> None:
        """Close both sockets immediately. No further bytes are relayed."""
        for writer in self._writers:
            writer.transport.abort()

    def _configure_sockets(self) -> None:
        for writer in self._writers:
            # `drain` then waits until the kernel has all bytes, so `close` loses none of them.
            writer.transport.set_write_buffer_limits(0)
            if self._toxics.select(ToxicKind.RESET_PEER, *Stream):
                endpoint = writer.get_extra_info("socket")
                with suppress(OSError):  # macOS rejects options once the peer has reset it
                    endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_NEVER)

    async def _fail_at_timeout(self) -> None:
        while True:
            for toxic in self._toxics.select(ToxicKind.TIMEOUT, *Stream):
                if toxic["timeout"]:
                    await asyncio.sleep(toxic["timeout"] / 1000)
                    raise ConnectionAbortedError
            await self._toxics.wait_for_change()


class _Chunk(NamedTuple):
    """A chunk of bytes as it was read. `b""` marks the end of the stream, and None a failure."""

    content: bytes | None
    read_at_s: float


class _Pipe:
    """One direction of a connection.

    Under latency it reads ahead, so that the delay does not limit throughput. Otherwise it queues
    one chunk, so that the sender feels a slow link as soon as the socket buffers are full.
    """

    def __init__(
        self,
        stream: Stream,
        source: asyncio.StreamReader,
        target: asyncio.StreamWriter,
        toxics: Toxics,
        sent_bytes: Counter[Stream],
    ) -> None:
        self._stream = stream
        self._source = source
        self._target = target
        self._toxics = toxics
        self._chunks = asyncio.Queue[_Chunk](_CHUNKS_MAX)
        self._has_taken_chunk = asyncio.Event()
        self._recovery = LossRecovery(lambda: toxics.loses_packet(stream))
        self._limited_bytes = 0
        self._sent_bytes = sent_bytes

    async def receive(self) -> None:
        """Queue everything that the source sends, followed by an end or failure marker."""
        try:
            while content := await self._read():
                await self._chunks.put(_Chunk(content, time.monotonic()))
                while not (self._chunks.empty() or self._select(ToxicKind.LATENCY)):
                    self._has_taken_chunk.clear()
                    await self._has_taken_chunk.wait()
        except OSError:
            await self._chunks.put(_Chunk(None, time.monotonic()))
        else:
            await self._chunks.put(_Chunk(b"", time.monotonic()))

    async def _read(self) -> bytes:
        """Read a chunk. If it loses a packet, keep reading until that has been retransmitted."""
        content = await self._source.read(_CHUNK_BYTES_MAX)
        self._recovery.send(time.monotonic(), len(content))
        while (retry_at_s := self._recovery.retry_at_s) is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(retry_at_s - time.monotonic()):
                    if self._source.at_eof() or len(content) >= _UNRECOVERED_BYTES_MAX:
                        await asyncio.Future()  # only the timeout can end this stall
                    more = await self._source.read(_CHUNK_BYTES_MAX)
                    content += more
                    self._recovery.send(time.monotonic(), len(more))
            self._recovery.retransmit_if_due(time.monotonic())
        return content

    async def deliver(self) -> None:
        """Pass on the queued chunks, until the source has ended or the target is gone.

        In both cases the other direction stays open, because a reply may still be in flight.

        Raises:
            ConnectionAbortedError: the source failed, or a toxic ends the connection.
        """
        while not self._target.is_closing():
            content, read_at_s = await self._chunks.get()
            self._has_taken_chunk.set()
            await self._wait_out_latency(read_at_s)
            for toxic in self._select(ToxicKind.RESET_PEER):
                await asyncio.sleep(toxic["timeout"] / 1000)
                raise ConnectionAbortedError
            if content is None:
                raise ConnectionAbortedError
            if not content:
                with suppress(OSError):
                    self._target.write_eof()
                return
            if not self._select(ToxicKind.TIMEOUT):
                await self._send_within_limit(content)

    async def _wait_out_latency(self, read_at_s: float) -> None:
        with suppress(TimeoutError):
            while toxics := self._select(ToxicKind.LATENCY):
                latency_ms = sum(toxic["latency"] + _vary(toxic["jitter"]) for toxic in toxics)
                async with asyncio.timeout(read_at_s + latency_ms / 1000 - time.monotonic()):
                    await self._toxics.wait_for_change()

    async def _send_within_limit(self, content: bytes) -> None:
        limits = [toxic["bytes"] for toxic in self._select(ToxicKind.LIMIT_DATA)]
        if not limits:
            await self._send(content)
            return
        await self._send(content[: max(0, min(limits) - self._limited_bytes)])
        self._limited_bytes += len(content)
        if self._limited_bytes >= min(limits):
            raise ConnectionAbortedError

    async def _send(self, content: bytes) -> None:
        while content and not self._target.is_closing():
            size = len(content)
            pause_s = 0.0
            for toxic in self._select(ToxicKind.SLICER):
                size = min(size, toxic["average_size"] + _vary(toxic["size_variation"]))
                pause_s += toxic["delay"] / 1_000_000
            for toxic in self._select(ToxicKind.BANDWIDTH):
                size = min(size, toxic["rate"] * 100)  # what passes in 0.1 s
                pause_s += size / (toxic["rate"] * 1000)
            if pause_s:
                await asyncio.sleep(pause_s)
            self._target.write(content[:size])
            self._sent_bytes[self._stream] += size
            content = content[size:]
            with suppress(OSError):
                await self._target.drain()

    def _select(self, kind: ToxicKind) -> list[Mapping[str, int]]:
        return self._toxics.select(kind, self._stream)


def _vary(most: int) -> int:
    return random.randint(-most, most)
