"""A TCP relay that holds back requests, and delivers them after their client has disconnected."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress


class DelayingRelay:
    """Forwards connections to one node, on a real or a simulated network.

    Attributes:
        late_responses: the start of the node's response to each delayed request.
    """

    def __init__(self, host, port):
        self.late_responses = []
        self._address = (host, port)
        self._marker = None
        self._released = asyncio.Event()

    def delay_from(self, marker):
        """Hold back each connection's input from the first occurrence of these bytes."""
        self._marker = marker

    def release(self):
        """Deliver everything that was held back."""
        self._marker = None
        self._released.set()

    @asynccontextmanager
    async def serving(self):
        """Yield the relay's URL."""
        tasks = []

        def accept(reader, writer):
            tasks.append(asyncio.create_task(self._forward(reader, writer)))

        server = await asyncio.start_server(accept, "127.0.0.1", 0)
        try:
            yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _forward(self, client_reader, client_writer):
        is_delayed = False

        async def copy_requests():
            nonlocal is_delayed
            tail = b""  # a marker can be split between two reads
            with suppress(OSError):
                while data := await client_reader.read(2**16):
                    if self._marker is None or self._marker not in tail + data:
                        node_writer.write(data)
                        tail = (tail + data)[-len(self._marker) :] if self._marker else b""
                        continue
                    start = max((tail + data).index(self._marker) - len(tail), 0)
                    node_writer.write(data[:start])
                    is_delayed = True
                    held = data[start:]
                    with suppress(OSError):  # a reset would discard any input that is unread
                        while data := await client_reader.read(2**16):
                            held += data
                    await self._released.wait()
                    node_writer.write(held)

        async def copy_responses():
            while data := await node_reader.read(2**16):
                if is_delayed:
                    self.late_responses.append(data)
                    return
                client_writer.write(data)
            client_writer.close()

        with closing(client_writer):
            node_reader, node_writer = await asyncio.open_connection(*self._address)
            with closing(node_writer):
                await asyncio.gather(copy_requests(), copy_responses())
