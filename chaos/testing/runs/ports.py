"""The real loopback ports through which an application reaches the simulated nodes."""

import os
import socket
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final, Self

from chaos.clusters.local.ports import HOST, free_ports
from chaos.errors import SettingError
from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT
from chaos.system import HAS_SYSTEM_PROXY_SETTINGS
from chaos.system.sockets import keep_port_from_clients, try_lock_port
from dynamo.core.ids import Address
from dynamo.local.cluster import REDIS_PORT_OFFSET

BASE_PORTS: Final = range(1, 65536 - REDIS_PORT_OFFSET - 100)

_TURN_POLL_S: Final = 0.2
_TURN_S_MAX: Final = 3600
"""How long a search waits for other searches that are using the same fixed ports."""


@dataclass(frozen=True, slots=True)
class ClientPorts:
    """Each node's HTTP and Redis ports."""

    http: Mapping[str, int]
    redis: Mapping[str, int]

    @classmethod
    def from_base(cls, base_port: int, nodes: Sequence[str]) -> Self:
        """The ports that `dynamo up --base-port` would use."""
        http = {node: base_port + number for number, node in enumerate(nodes)}
        return cls(http, {node: port + REDIS_PORT_OFFSET for node, port in http.items()})

    @classmethod
    def choose_free(cls, nodes: Sequence[str]) -> Self:
        """Choose free ports, and reserve them so that other tests do not take them."""
        ports = iter(free_ports(2 * len(nodes)))
        return cls({node: next(ports) for node in nodes}, {node: next(ports) for node in nodes})

    @property
    def targets(self) -> dict[int, Address]:
        """Maps each port to its target address in the simulated network."""
        sides = ((self.http, HTTP_PORT), (self.redis, REDIS_PORT))
        return {port: Address(node, to) for ports, to in sides for node, port in ports.items()}

    def url(self, node: str) -> str:
        """The HTTP address of a node."""
        return f"http://{HOST}:{self.http[node]}"

    def redis_url(self, node: str) -> str:
        """The address of a node for Redis clients."""
        return f"redis://{HOST}:{self.redis[node]}"


class ForwardingPort:
    """A port that forwards to a node. It is closed until `set_open` is called.

    Attributes:
        beside: the node whose side of a network partition its clients are on; "" if they reach all
            nodes.
        socket: the listening socket; None while the port is closed.
    """

    def __init__(self, port: int, target: Address, beside: str = "") -> None:
        self._port = port
        self.target = target
        self.beside = beside
        self.socket: socket.socket | None = None

    def set_open(self, is_open: bool) -> None:
        """Accept connections, or refuse them as a dead node does.

        The only portable way to refuse connections is to close the socket in every process that
        has it, so a process must not fork while the port is open.

        Raises:
            SettingError: another program is using the port.
        """
        if self.socket and not is_open:
            self.socket.close()
            self.socket = None
        elif is_open and not self.socket:
            with _explain_port_error(self._port):
                self.socket = socket.create_server((HOST, self._port), backlog=socket.SOMAXCONN)
            self.socket.setblocking(False)


@contextmanager
def reserve_ports(ports: ClientPorts) -> Iterator[list[ForwardingPort]]:
    """Wait until no other fault search uses these ports, and reserve them inside the block.

    Raises `SettingError` if another program is using one of the ports.
    """
    with ExitStack() as stack:
        _wait_for_turn(min(ports.targets), stack)
        listeners = [ForwardingPort(port, target) for port, target in ports.targets.items()]
        for port, listener in zip(ports.targets, listeners, strict=True):
            listener.set_open(True)  # report a port that is in use before the first run
            listener.set_open(False)
            with _explain_port_error(port):
                keep_port_from_clients(HOST, port, stack)
        yield listeners


@contextmanager
def _explain_port_error(port: int) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        reason = os.strerror(error.errno) if error.errno else error
        raise SettingError(
            f"the simulated nodes cannot listen on port {port}: {reason}; stop the program that"
            " is using it, such as `dynamo up`, or choose another base port"
        ) from None


def _wait_for_turn(port: int, until: ExitStack) -> None:
    for _ in range(int(_TURN_S_MAX / _TURN_POLL_S)):
        try:
            if try_lock_port(port, until):
                return
        except OSError as error:
            raise SettingError(f"cannot create the lock for port {port}: {error}") from error
        time.sleep(_TURN_POLL_S)
    raise SettingError(
        f"timed out after an hour waiting for another fault search to release port {port};"
        " choose another base port"
    )


def exempt_from_proxies(nodes: Sequence[str]) -> None:
    """Keep clients that obey `http_proxy` from sending requests for the nodes to a proxy."""
    has_proxy = any(name.lower() in ("http_proxy", "all_proxy") for name in os.environ)
    if has_proxy or HAS_SYSTEM_PROXY_SETTINGS:  # with `no_proxy` set, urllib ignores those settings
        exempt = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
        if exempt != "*":
            exempt = ",".join(filter(None, [exempt, HOST, "localhost", *nodes]))
        os.environ.update(no_proxy=exempt, NO_PROXY=exempt)
