"""The writer keeps data whole and in order, and never lets a TLS transport buffer much of it."""

import asyncio
import random

import pytest

from dynamo.net.writer import PIECE_BYTES, PacedWriter

pytestmark = pytest.mark.core

MIB = 2**20


class BufferingTransport(asyncio.Transport):
    """Buffers what is written until `deliver`. The socket itself takes `socket_bytes` at once."""

    def __init__(self, *, is_encrypted=True, socket_bytes=0):
        super().__init__({"ssl_object": object()} if is_encrypted else {})
        self.high_bytes = 64 * MIB
        self.socket_bytes = socket_bytes
        self.written = bytearray()
        self.buffered_bytes = 0
        self.peak_bytes = 0
        self.unblocked_count = 0
        self.is_paused = False
        self.is_closed = False
        self.writer = PacedWriter(self, self.on_unblocked)

    def on_unblocked(self):
        assert not self.writer.backlog_bytes
        self.unblocked_count += 1

    def write(self, data):
        assert not self.is_closed
        self.written += data
        self.buffered_bytes += len(data)
        self.peak_bytes = max(self.peak_bytes, self.buffered_bytes)
        taken_bytes = min(self.socket_bytes, self.buffered_bytes)
        self.socket_bytes -= taken_bytes
        self.buffered_bytes -= taken_bytes
        if self.buffered_bytes >= self.high_bytes and not self.is_paused:
            self.is_paused = True
            self.writer.pause()

    def deliver(self, size_bytes):
        self.socket_bytes = max(size_bytes - self.buffered_bytes, 0)
        self.buffered_bytes = max(self.buffered_bytes - size_bytes, 0)
        if self.is_paused and self.buffered_bytes <= self.high_bytes // 4:
            self.is_paused = False
            self.writer.resume()

    def set_write_buffer_limits(self, high):
        self.high_bytes = high

    def get_write_buffer_size(self):
        return self.buffered_bytes

    def is_closing(self):
        return self.is_closed

    def close(self):
        self.is_closed = True


@pytest.mark.parametrize("seed", range(10))
async def test_data_arrives_in_order_through_a_small_buffer(seed):
    dice = random.Random(seed)
    transport = BufferingTransport()
    writer = transport.writer
    sent = bytearray()
    for _ in range(30):
        sizes = dice.choices([0, 9, PIECE_BYTES, PIECE_BYTES + 1, 5 * MIB], [4, 9, 4, 4, 1], k=2)
        parts = [dice.randbytes(7) * (size // 7) + bytes(size % 7) for size in sizes]
        writer.send(parts)
        sent += b"".join(parts)
        assert writer.unsent_bytes == len(sent) - len(transport.written) + transport.buffered_bytes
        assert writer.is_blocked or not writer.backlog_bytes
        transport.deliver(dice.choice([0, 1000, MIB, 9 * MIB]))
        if dice.random() < 0.5:
            await asyncio.sleep(0)
    while writer.is_blocked:
        transport.deliver(MIB)
        await asyncio.sleep(0)
    assert transport.written == sent
    assert transport.peak_bytes < 2 * PIECE_BYTES
    assert transport.unblocked_count


async def test_fast_reader_does_not_hold_up_the_event_loop():
    transport = BufferingTransport(socket_bytes=10 * MIB)
    transport.writer.send([bytes(6 * MIB)])
    assert len(transport.written) == 4 * MIB
    assert (transport.writer.is_blocked, transport.unblocked_count) == (True, 0)
    await asyncio.sleep(0)
    assert len(transport.written) == 6 * MIB
    assert (transport.writer.is_blocked, transport.unblocked_count) == (False, 1)


async def test_plain_transport_gets_all_data_at_once():
    transport = BufferingTransport(is_encrypted=False)
    transport.writer.send([bytes(MIB), b"end"])
    assert transport.buffered_bytes == transport.writer.unsent_bytes == MIB + 3


async def test_close_sends_the_backlog_first():
    transport = BufferingTransport()
    transport.writer.send([bytes(MIB), b"end"])
    transport.writer.close()
    transport.writer.send([b"late"])
    assert transport.is_closed
    assert transport.written == bytes(MIB) + b"end"


async def test_lost_connection_releases_the_backlog():
    transport = BufferingTransport(socket_bytes=10 * MIB)
    data = bytearray(6 * MIB)
    transport.writer.send([data])
    transport.close()
    transport.writer.discard()
    data.clear()  # raises an error while a view of the data exists
    await asyncio.sleep(0)
    assert (transport.writer.is_blocked, transport.unblocked_count) == (False, 0)
