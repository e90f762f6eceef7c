import asyncio
import tracemalloc

import pytest

from dynamo.errors import Overloaded
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.reply import HttpReply


class Arriving:
    """A body on its way, and the request it belongs to."""

    def __init__(self, announced):
        self.content = self
        self.headers = {}
        self.deadline = None
        self.content_length = announced
        self.wanted = asyncio.Event()
        self.pieces = asyncio.Queue()

    def is_eof(self):
        return False

    async def readany(self):
        self.wanted.set()
        piece = await self.pieces.get()
        if isinstance(piece, Exception):
            raise piece
        return piece

    async def send(self, piece):
        """Returns when it was read and more is wanted."""
        await self.wanted.wait()
        self.wanted.clear()
        self.pieces.put_nowait(piece)
        await self.wanted.wait()

    def end(self):
        self.pieces.put_nowait(b"")

    def read_by(self, reader):
        return asyncio.create_task(reader.read(self))


async def test_in_flight_bodies_share_memory_limit():
    reader = BodyReader(body_bytes_max=100, reading_bytes_max=150)
    one, other, late, unannounced = (Arriving(n) for n in (100, 90, 90, None))
    reading_one = one.read_by(reader)
    await one.send(b"x" * 60)
    reading_other = other.read_by(reader)
    await other.wanted.wait()
    with pytest.raises(Overloaded):
        await Arriving(91).read_by(reader)
    one.end()
    assert await reading_one == b"x" * 60
    reading_late = late.read_by(reader)
    await late.send(b"y" * 90)
    with pytest.raises(Overloaded):
        await Arriving(61).read_by(reader)
    reading = unannounced.read_by(reader)
    await unannounced.send(b"z" * 60)
    other.pieces.put_nowait(b"w")
    with pytest.raises(Overloaded):
        await reading_other
    late.end()
    unannounced.end()
    assert (await reading_late, await reading) == (b"y" * 90, b"z" * 60)


async def test_aborted_body_returns_400_and_frees_memory():
    reader = BodyReader(body_bytes_max=100, reading_bytes_max=100)
    broken = Arriving(100)
    reading = broken.read_by(reader)
    await broken.send(b"x" * 50)
    broken.pieces.put_nowait(ConnectionResetError())
    answer = await reading
    assert isinstance(answer, HttpReply)
    assert (answer.status, answer.close) == (400, True)
    whole = Arriving(100)
    reading = whole.read_by(reader)
    await whole.send(b"x" * 100)
    whole.end()
    assert await reading == b"x" * 100


async def test_oversized_body_without_length_returns_413():
    reader = BodyReader(body_bytes_max=100, reading_bytes_max=1000)
    endless = Arriving(None)
    reading = endless.read_by(reader)
    await endless.send(b"x" * 100)
    endless.pieces.put_nowait(b"x")
    answer = await reading
    assert isinstance(answer, HttpReply)
    assert (answer.status, answer.close) == (413, True)


async def test_fragmented_body_uses_bounded_memory():
    size = 100_000
    pieces = (bytes(2) for _ in range(size // 2))

    class Trickling(Arriving):
        async def readany(self):
            return next(pieces, b"")

    reader = BodyReader(body_bytes_max=size, reading_bytes_max=size)
    tracemalloc.start()
    try:
        body = await reader.read(Trickling(size))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert body == bytes(size)
    assert peak_bytes < 5 * size
