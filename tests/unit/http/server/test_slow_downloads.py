"""A download may take any time, provided that it makes progress."""

import asyncio
import random

import pytest

from chaos.simulation.loop import simulate
from dynamo.http.reply import HttpReply
from dynamo.http.server.sender import SEND_S_MAX, ReplySender

MIB = 2**20
REPLY = HttpReply(200, body=bytes(10 * MIB))


class SlowTransport(asyncio.Transport):
    def __init__(self, is_encrypted):
        super().__init__({"ssl_object": object()} if is_encrypted else {})
        self.sender = ReplySender(self, print, lambda: None)
        self.buffered_bytes = 0
        self.is_aborted = False

    def write(self, data):
        self.buffered_bytes += len(data)
        if self.buffered_bytes > 2**16:
            self.sender.writer.pause()

    def deliver(self, size_bytes):
        self.buffered_bytes = max(self.buffered_bytes - size_bytes, 0)
        if self.buffered_bytes <= 2**15:
            self.sender.writer.resume()

    def abort(self):
        self.is_aborted = True
        self.sender.discard()

    def is_closing(self):
        return self.is_aborted

    def get_write_buffer_size(self):
        return self.buffered_bytes

    def set_write_buffer_limits(self, high):
        assert high == 2**16


async def send(sender):
    sender.send("GET", REPLY, "")
    await sender.drain()


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("slows_down", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_download_is_cut_off_only_if_it_makes_too_little_progress(is_encrypted, slows_down, seed):
    dice = random.Random(seed)
    steady_s = dice.randrange(200) if slows_down else 1000

    async def download(_loop):
        transport = SlowTransport(is_encrypted)
        sending = asyncio.create_task(send(transport.sender))
        elapsed_s = 0
        while not sending.done():
            await asyncio.sleep(1)
            elapsed_s += 1
            is_steady = elapsed_s < steady_s
            transport.deliver(dice.randrange(22_000, 32_000) if is_steady else dice.randrange(9000))
        await sending
        return transport.is_aborted, elapsed_s

    is_aborted, elapsed_s = simulate(download)
    assert is_aborted == slows_down
    assert SEND_S_MAX <= elapsed_s <= steady_s + 2 * SEND_S_MAX + 1
