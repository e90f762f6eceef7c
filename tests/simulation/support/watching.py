"""A client that reads a watch from the HTTP port of a simulated node."""

import asyncio
import json

from chaos.simulation.front_ends import HTTP_PORT


class WatchConnection(asyncio.Protocol):
    """One connection. It can be opened only inside a `with application(...)` block.

    Attributes:
        events: all events so far.
        closed: done once the connection has ended.
    """

    def __init__(self, on_event):
        self.events = []
        self.transport = None
        self.closed = asyncio.get_running_loop().create_future()
        self._on_event = on_event
        self._received = b""
        self._status = None

    @classmethod
    async def open(cls, node, path, on_event=lambda _event: None, headers=""):
        loop = asyncio.get_running_loop()
        transport, connection = await loop.create_connection(lambda: cls(on_event), node, HTTP_PORT)
        connection.transport = transport
        transport.write(f"GET {path} HTTP/1.0\r\nHost: {node}\r\n{headers}\r\n".encode())
        return connection

    def events_of(self, key):
        return [event for event in self.events if event.get("key") == key]

    def history_of(self, key):
        """The sorted values of each event of a key, or the code of its error."""
        return [event.get("code") or values_in(event) for event in self.events_of(key)]

    def data_received(self, data):
        self._received += data
        if self._status is None and b"\r\n\r\n" in self._received:
            head, self._received = self._received.split(b"\r\n\r\n", 1)
            self._status = int(head.split()[1])
        if self._status == 200:
            *lines, self._received = self._received.split(b"\n")
            for event in map(json.loads, lines):
                self.events.append(event)
                self._on_event(event)
        elif self._status is not None:
            self.transport.close()

    def connection_lost(self, _error):
        if not self.closed.done():
            self.closed.set_result(None)


def values_in(document):
    """The sorted values of an event or of a read of `/versions`, without tombstones."""
    return sorted(one["value"] for one in document.get("values", ()) if not one.get("deleted"))
