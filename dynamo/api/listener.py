"""Accepts the connections of clients.

The event loop's own server does not do here. uvloop accepts one connection in each turn of the
loop, which is a few dozen a second on an overloaded node: new clients would wait unanswered instead
of being refused. And a closed server resets connections that it has not accepted, whose clients may
have sent a write already.
"""

import asyncio
import errno
import logging
import socket
from collections.abc import Callable
from typing import Final

from dynamo.core.ids import Address
from dynamo.ports import bind_all

log = logging.getLogger(__name__)

AT_ONCE_MAX: Final = 256
"""Connections accepted in one turn of the loop."""

PAUSE_S = 1.0
"""How long none is accepted after the system had no files or no memory for one."""

_EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


class Listener:
    """Listens, and gives each connection a protocol.

    Attributes:
        sockets: one for each address of the host.
    """

    def __init__(self, protocol: Callable[[], asyncio.Protocol], backlog: int) -> None:
        self.sockets: list[socket.socket] = []
        self._protocol = protocol
        self._backlog = backlog
        # A connection that is turned away keeps its file for up to four turns.
        self._at_once_max = max(min(AT_ONCE_MAX, backlog // 4), 1)
        self._loop = asyncio.get_running_loop()
        self._adopting: set[asyncio.Task[None]] = set()

    async def open(self, address: Address) -> None:
        """Listen on all addresses of the host that this machine has.

        Raises:
            OSError: one is taken, or there is none.
        """
        found = await self._loop.getaddrinfo(
            address.host or None, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        self.sockets = bind_all(found)
        for port in self.sockets:
            port.listen(self._backlog)
            port.setblocking(False)
            self._watch(port)

    async def close(self) -> None:
        """Accept the connections that wait, and no others. Returns when all have their protocol."""
        while self.sockets:
            with self.sockets.pop() as port:
                self._loop.remove_reader(port.fileno())
                self._accept(port, self._backlog + 1)
        if self._adopting:
            await asyncio.wait(self._adopting)

    def _watch(self, port: socket.socket) -> None:
        if port in self.sockets:
            self._loop.add_reader(port.fileno(), self._accept, port, self._at_once_max)

    def _accept(self, port: socket.socket, count_max: int) -> None:
        for _ in range(count_max):
            try:
                client, _ = port.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in _EXHAUSTED:  # that connection is broken already
                    continue
                log.warning("cannot accept clients", extra={"reason": error.strerror})
                self._loop.remove_reader(port.fileno())
                self._loop.call_later(PAUSE_S, self._watch, port)
                return
            task = self._loop.create_task(self._adopt(client))
            self._adopting.add(task)
            task.add_done_callback(self._adopting.discard)

    async def _adopt(self, client: socket.socket) -> None:
        try:
            client.setblocking(False)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.connect_accepted_socket(self._protocol, client)
        except OSError:  # the client has gone
            client.close()
