import asyncio
import tracemalloc

import pytest

from dynamo.api.client_source import ClientSource
from dynamo.api.memory.budget import MemoryBudget
from dynamo.errors import Overloaded
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.header_cache import CacheKeyHeaders, HeaderCache
from dynamo.http.reply import HttpReply


class Arriving:
    """A body on its way, and the request it belongs to."""

    derived = HeaderCache(CacheKeyHeaders({}))
    is_whole = False
    trailers = None

    def __init__(self, announced):
        self.content = self
        self.headers = {}
        self.raw_path = "/"
        self.source = ClientSource(None, None, "http", "")
        self.deadline = None
        self.on_body = None
        self.content_length = announced
        self.wanted = asyncio.Event()
        self.pieces = asyncio.Queue()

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

    def read_by(self, reader, **options):
        async def read():
            self.source.bind_to_task()
            return await reader.read(self, **options)

        return asyncio.create_task(read())


async def test_in_flight_bodies_share_memory_limit_until_their_requests_end():
    size = 100_000
    memory = MemoryBudget(150_000, size)
    reader = BodyReader(memory, size)
    first, hasty, patient = bodies = [Arriving(size) for _ in range(3)]
    for body in bodies:
        body.pieces.put_nowait(bytes(size))
        body.end()
    assert await first.read_by(reader) == bytes(size)
    waiting = patient.read_by(reader)
    with pytest.raises(Overloaded):
        await hasty.read_by(reader, within_s=0.01)
    assert (memory.reserved_bytes, waiting.done()) == (size, False)
    first.source.end_request()
    assert await waiting == bytes(size)


async def test_aborted_body_returns_400():
    reader = BodyReader(MemoryBudget(100, 100), 100)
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
    reader = BodyReader(MemoryBudget(1000, 1000), 100)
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

    reader = BodyReader(MemoryBudget(size, size), size)
    tracemalloc.start()
    try:
        body = await Trickling(size).read_by(reader)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert body == bytes(size)
    assert peak_bytes < 5 * size
