"""A TCP server for tests of proxies."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from dynamo.core.ids import Address

HOST = "127.0.0.1"


@asynccontextmanager
async def listening(port: int, serve: object) -> AsyncIterator[Address]:
    writers: list[asyncio.StreamWriter] = []

    async def note(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        assert callable(serve)
        with suppress(ConnectionError):
            await serve(reader, writer)

    listener = await asyncio.start_server(note, HOST, port)
    try:
        yield Address(HOST, port)
    finally:
        listener.close()
        for writer in writers:
            if not writer.is_closing():
                writer.transport.abort()
        await listener.wait_closed()
