"""Accepts connections, plain or with TLS on one port.

The event loop's own server is not suitable. uvloop accepts one connection per event loop iteration,
which is a few dozen a second on an overloaded node: new clients would wait unanswered instead of
being refused. And a closed server resets connections that it has not accepted, whose clients may
have sent a write already. Nor does it say why a TLS handshake failed.

A port with a certificate tells TLS from plain connections by the first byte, so that clients and
nodes can change to TLS one by one.
"""

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final

from dynamo.core.ids import Address
from dynamo.core.users.rates import RateLimiter
from dynamo.net.ports import bind_all
from dynamo.system.sockets import enable_keepalive

log = logging.getLogger(__name__)

AT_ONCE_MAX: Final = 256
"""The most connections accepted in one event loop iteration."""

PAUSE_S = 1.0
"""How long accepting pauses after the system has run out of file descriptors or memory."""

FIRST_BYTE_S = 3.0
"""How long to wait for a client's first byte. TLS clients send at once, so silence means no TLS."""

TLS_HANDSHAKE_S_MAX = 5.0

TLS_SHUTDOWN_S_MAX: Final = 60.0
"""How long the other end may take to read the remaining data after a TLS connection is closed."""

_KEEPALIVE: Final = {"idle_s": 120, "interval_s": 20, "probes": 3}
"""TCP keepalive settings that detect a dead client in three minutes, not the default two hours.

The probes also keep an idle connection known to NAT gateways, which drop it after four minutes or
more.
"""

_TLS_HANDSHAKE: Final = b"\x16"
_LOG_PAUSE_S: Final = 60.0

_OUT_OF_RESOURCES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


class Listener:
    """Listens on a port, and attaches a new `asyncio.Protocol` to each accepted connection.

    Attributes:
        sockets: one for each address of the host.
    """

    def __init__(
        self,
        protocol: Callable[[], asyncio.Protocol],
        backlog: int,
        tls: Callable[[], ssl.SSLContext | None] | None = None,
    ) -> None:
        """`tls` returns the context for the next connection; None for a port without TLS."""
        self.sockets: list[socket.socket] = []
        self._protocol = protocol
        self._backlog = backlog
        # Accept at most a quarter of the backlog in one event loop iteration, since even a rejected
        # connection keeps its file descriptor for up to four iterations.
        self._at_once_max = max(min(AT_ONCE_MAX, backlog // 4), 1)
        self._loop = asyncio.get_running_loop()
        self._setup_tasks: dict[asyncio.Task[None], int] = {}  # with their file descriptors
        self._marked: dict[int, asyncio.Task[None]] = {}  # setup tasks, by file descriptor
        self._tls = tls
        self._silent_clients: set[asyncio.Event] = set()
        self._log_rates = RateLimiter(_LOG_PAUSE_S)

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
            enable_keepalive(port, **_KEEPALIVE)  # accepted connections inherit it
            port.listen(self._backlog)
            port.setblocking(False)
            self._watch(port)

    async def close(self) -> None:
        """Accept the connections that wait in the backlog, then stop listening.

        Returns once each accepted connection is attached to its `asyncio.Protocol`.
        """
        while self.sockets:
            with self.sockets.pop() as port:
                self._loop.remove_reader(port.fileno())
                self._accept(port, self._backlog + 1)
        for spoke in self._silent_clients:
            spoke.set()
        if self._setup_tasks:
            await asyncio.wait(self._setup_tasks)

    def abort(self) -> None:
        """Stop listening, and drop the connections that have no protocol yet."""
        while self.sockets:
            with self.sockets.pop() as port:
                self._loop.remove_reader(port.fileno())
        for task in self._setup_tasks:
            task.cancel()

    def mark_waiting(self) -> None:
        """Accept the whole backlog, and mark every connection that has no protocol yet."""
        for port in self.sockets:
            self._accept(port, self._backlog + 1)
        self._marked = {descriptor: task for task, descriptor in self._setup_tasks.items()}

    def is_marked(self, descriptor: int) -> bool:
        """Whether the connection that is being set up with this file descriptor is marked."""
        return self._marked.get(descriptor) in self._setup_tasks

    def _watch(self, port: socket.socket) -> None:
        if port in self.sockets:
            self._loop.add_reader(port.fileno(), self._accept, port, self._at_once_max)

    def _accept(self, port: socket.socket, count_max: int) -> None:
        for _ in range(count_max):
            try:
                client, (host, *_) = port.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in _OUT_OF_RESOURCES:  # that connection is broken already
                    continue
                log.warning("cannot accept client connections", extra={"reason": error.strerror})
                self._loop.remove_reader(port.fileno())
                self._loop.call_later(PAUSE_S, self._watch, port)
                return
            if self._tls is not None and len(self._setup_tasks) > self._backlog:
                client.close()  # more pending handshakes would exhaust file descriptors
                continue
            task = self._loop.create_task(self._set_up_connection(client, host))
            task.add_done_callback(partial(_close_if_cancelled, client))
            self._setup_tasks[task] = client.fileno()
            task.add_done_callback(self._setup_tasks.pop)

    async def _set_up_connection(self, client: socket.socket, host: str) -> None:
        try:
            client.setblocking(False)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls is None or await self._first_byte(client) != _TLS_HANDSHAKE:
                await self._loop.connect_accepted_socket(self._protocol, client)
            else:
                await self._loop.connect_accepted_socket(
                    self._protocol,
                    client,
                    ssl=self._tls(),
                    ssl_handshake_timeout=TLS_HANDSHAKE_S_MAX,
                    ssl_shutdown_timeout=TLS_SHUTDOWN_S_MAX,
                )
        except OSError as error:  # the client has gone, or one side refused the other
            client.close()
            if isinstance(error, ssl.SSLError) and not self._log_rates.acquire_or_get_wait_s(
                host, 1, self._loop.time()
            ):
                why = getattr(error, "verify_message", "") or error.reason or error.strerror
                log.warning("TLS handshake failed", extra={"address": host, "reason": why})

    async def _first_byte(self, client: socket.socket) -> bytes:
        """Peek at the client's first byte without consuming it; empty if none comes in time."""
        spoke = asyncio.Event()
        self._silent_clients.add(spoke)
        self._loop.add_reader(client.fileno(), spoke.set)
        try:
            async with asyncio.timeout(FIRST_BYTE_S if self.sockets else 0):
                await spoke.wait()
        except TimeoutError:
            pass  # peek anyway: a byte may have come while this process was paused
        finally:
            self._loop.remove_reader(client.fileno())
            self._silent_clients.discard(spoke)
        try:
            return client.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return b""


MakeListener = Callable[
    [Callable[[], asyncio.Protocol], int, Callable[[], ssl.SSLContext | None] | None], Listener
]
"""Creates a listener: the class `Listener`, or the simulation's replacement for it."""


def _close_if_cancelled(client: socket.socket, task: asyncio.Task[None]) -> None:
    if task.cancelled():
        client.close()
