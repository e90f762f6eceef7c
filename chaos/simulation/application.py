"""Runs unchanged asyncio code as an application against a simulated cluster.

    serve_clients(world)
    await world.start_all()
    with application(world) as app, app.on_host("client"):
        async with Client([url("n1")]) as client: ...

The loop's connection and server methods are redirected to the simulated network, so any library
that is built on them works. A socket object can be created and bound, as aiohttp does before
passing one to the loop, but it never carries data. Starting a thread, or connecting to an address
outside the simulation, raises `RealIoError`.
"""

import asyncio
import errno
import operator
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any, Final
from weakref import WeakKeyDictionary

import aiohttp.connector
from aiohttp.resolver import ThreadedResolver

from chaos.simulation.connection import ConnectionObserver, Endpoint, Host
from chaos.simulation.interception import Handler, InterceptedFunction, intercept_functions
from chaos.simulation.patched_stdlib import replace_attribute, simulated_time_and_randomness
from chaos.simulation.process import Process, process_of_context
from chaos.simulation.sockets import SimulatedServer, SimulatedSocketInfo
from chaos.simulation.world import World
from dynamo.client.network.names import ThreadedDnsResolver
from dynamo.core.ids import Address
from dynamo.rpc.wire import ProtocolFactory

CLIENT: Final = "client"
"""The name of the simulated host on which application code runs by default."""

_LOOPBACK: Final = "127.0.0.1"
_LOCAL_HOST_NAMES: Final = frozenset({_LOOPBACK, "localhost", "::1", "0.0.0.0", "::", "", None})
_SOCKET_IO: Final = ("connect", "connect_ex", "accept", "sendto")
_LOOP_METHODS: Final = (
    "create_connection",
    "create_server",
    "getaddrinfo",
    "sock_connect",
    "run_in_executor",
)

_host_name: ContextVar[str] = ContextVar("host", default=CLIENT)


class Application:
    """The simulated hosts of an application. They share one loopback interface for its servers.

    Attributes:
        watch: called before each connection to a node, with the node's address and the node given
            to `beside` ("" if none). It returns a `ConnectionObserver` that observes the
            connection, and is also notified if connecting fails.
        node_ports: maps each loopback port that forwards to a node to that node's address.
    """

    def __init__(self, world: World) -> None:
        self.watch: Callable[[Address, str], ConnectionObserver] | None = None
        self.node_ports: Mapping[int, Address] = {}
        self._world = world
        self._addresses: WeakKeyDictionary[socket.socket, Address] = WeakKeyDictionary()
        self._servers: dict[int, Host] = {}

    @contextmanager
    def on_host(self, host: str) -> Iterator[None]:
        """Run the block on this host, along with any tasks and servers that it starts."""
        token = _host_name.set(host)
        try:
            yield
        finally:
            _host_name.reset(token)

    @contextmanager
    def beside(self, node: str) -> Iterator[None]:
        """Run the block on a client host on this node's side of any network partition or cut."""
        host = self._world.network.host(f"{CLIENT}-at-{node}")
        host.follows = (CLIENT, node)
        with self.on_host(host.name):
            yield

    def _host(self) -> Host:
        network = self._world.network
        host = network.host(_host_name.get())
        if host.process is None:
            network.attach_process(process := Process(self._world.loop, host.name))
            self._world.loop.application_processes.add(process)
        return host

    # -- replacements for the event loop's methods -----------------------------------------------

    async def create_connection(
        self,
        protocol_factory: ProtocolFactory,
        host: str | None = None,
        port: int | str | None = None,
        *,
        sock: socket.socket | None = None,
        ssl: object = None,
        local_addr: tuple[str, int] | None = None,
        all_errors: bool = False,
        **_: object,  # ignored: TLS options, and choices among addresses (a host has only one)
    ) -> tuple[Endpoint, asyncio.BaseProtocol]:
        if local_addr and local_addr[1]:
            raise self._world.loop.seal.record_violation("a connection with a port in local_addr")
        if sock is not None:
            host, port = self._addresses.get(sock, ("an open socket", 0))
            sock.close()
        port = int(port or 0)
        tap = None
        if host in _LOCAL_HOST_NAMES and port in self.node_ports:
            host, port = self.node_ports[port]
        if host in _LOCAL_HOST_NAMES and port in self._servers and not ssl:
            address = Address(self._servers[port].name, port)
        elif host is not None and host in self._world.machines and not ssl:
            address = Address(host, port)
            beside = "".join(self._host().follows[1:])
            tap = self.watch(address, beside) if self.watch else None
        else:
            raise self._world.loop.seal.record_violation(
                f"a {'TLS ' if ssl else ''}connection to {host}:{port}"
            )
        try:
            end = await self._world.network.connect(self._host(), address, protocol_factory)
        except BaseException as error:
            if tap:
                tap.on_closed()
            if all_errors and isinstance(error, OSError):
                raise ExceptionGroup("create_connection failed", [error]) from None
            raise
        if tap:
            end.tap = tap
            tap.on_opened(end)
        end.set_extra_info(
            "socket", SimulatedSocketInfo(end.get_extra_info("sockname"), address, end)
        )
        return end, end.get_protocol()

    async def create_server(
        self,
        protocol_factory: ProtocolFactory,
        host: object = None,
        port: int | str | None = 0,
        *,
        sock: socket.socket | None = None,
        ssl: object = None,
        reuse_port: bool | None = None,
        start_serving: bool = True,
        **_: object,  # ignored: TLS and socket options, and choices among a host's addresses
    ) -> SimulatedServer:
        if ssl:
            raise self._world.loop.seal.record_violation("a server with TLS")
        if sock is not None:
            port = self._addresses.get(sock, Address("", 0)).port
            sock.close()
        if reuse_port and self._is_in_use(int(port or 0)):
            raise self._world.loop.seal.record_violation(
                "a second server on one port, with reuse_port"
            )
        port = self._free_port(int(port or 0))
        self._servers[port] = self._host()
        server = SimulatedServer(self._host(), Address(_LOOPBACK, port), protocol_factory)
        if start_serving:
            await server.start_serving()
        return server

    def _is_in_use(self, port: int) -> bool:
        return port in self._servers and port in self._servers[port].listening

    def _free_port(self, wanted: int) -> int:
        if self._is_in_use(wanted):
            raise OSError(errno.EADDRINUSE, f"port {wanted} is in use")
        return wanted or self._world.network.host(CLIENT).next_port()

    async def getaddrinfo(
        self, host: str | bytes | None, port: int | str | None, *, type: int = 0, **_: object
    ) -> list[tuple[Any, ...]]:
        name = host.decode() if isinstance(host, bytes) else host
        address = (_LOOPBACK if name in _LOCAL_HOST_NAMES else name, int(port or 0))
        if type == socket.SOCK_DGRAM:
            return [(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_UDP, "", address)]
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", address)]

    async def sock_connect(self, sock: socket.socket, address: tuple[Any, ...]) -> None:
        self._addresses[sock] = Address(*address[:2])  # `create_connection` connects later

    def run_in_executor(
        self, executor: object, func: Callable[..., object], *args: object
    ) -> asyncio.Future[object]:
        """Run a node's function inline, since it only computes. Applications get no threads."""
        process = process_of_context(None)
        if process is None or process.name not in self._world.machines:
            raise self._world.loop.seal.record_violation("a thread")
        done = self._world.loop.create_future()
        done.set_result(func(*args))
        return done

    # -- replacements for the functions that bypass the loop -------------------------------------

    def socket_handlers(self) -> dict[InterceptedFunction, Handler]:
        """The handlers that redirect sockets and resolvers to the simulation, by function."""

        def bind(_: object, sock: socket.socket, address: tuple[Any, ...]) -> None:
            self._addresses[sock] = Address(_LOOPBACK, self._free_port(address[1]))

        of_sockets: dict[str, Handler] = {
            "bind": bind,
            "listen": lambda *_: None,
            "getsockname": lambda _, sock: self._addresses.get(sock, (_LOOPBACK, 0)),
            **{
                name: self._world.loop.seal.make_refusing_handler(f"socket.{name}")
                for name in _SOCKET_IO
            },
        }
        return {
            InterceptedFunction(socket.socket, "__init__", "socket.socket"): operator.call,
            **{
                InterceptedFunction(socket.socket, name, f"socket.{name}"): handler
                for name, handler in of_sockets.items()
            },
            # `ThreadedDnsResolver` uses threads, and aiohttp's default prefers aiodns.
            InterceptedFunction(ThreadedDnsResolver, "resolve", "NameResolver.resolve"): (
                lambda _, _self, *args, **options: ThreadedResolver().resolve(*args, **options)
            ),
            InterceptedFunction(aiohttp.connector, "DefaultResolver", "aiohttp.DefaultResolver"): (
                lambda _, *args, **options: ThreadedResolver(*args, **options)
            ),
        }


@contextmanager
def application(world: World) -> Iterator[Application]:
    """Inside the block, this thread uses the simulation's network, clocks and randomness."""
    app = Application(world)
    handlers = app.socket_handlers()
    with ExitStack() as undo:
        undo.enter_context(simulated_time_and_randomness(world))
        undo.enter_context(
            intercept_functions(handlers, {site.key: handlers[site] for site in handlers})
        )
        for name in _LOOP_METHODS:
            undo.enter_context(replace_attribute(world.loop, name, getattr(app, name)))
        yield app
