"""The real loopback ports through which an application reaches the simulated nodes."""

import os
import socket
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Final, Self

from chaos.clusters.local.ports import HOST, free_ports
from chaos.errors import SettingError
from chaos.simulation.front_ends import HTTP_PORT, REDIS_PORT
from dynamo.core.ids import Address
from dynamo.local.cluster import REDIS_PORT_OFFSET

BASE_PORTS: Final = range(1, 65536 - REDIS_PORT_OFFSET - 100)

_TURN_POLL_S: Final = 0.2
_TURN_S_MAX: Final = 3600
"""How long a search waits for other searches that are using the same fixed ports."""


@dataclass(frozen=True, slots=True)
class NodePorts:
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


class Listener:
    """A bound port that forwards to a node.

    Attributes:
        beside: the node whose side of a network partition its clients are on; "" if they reach all
            nodes.
    """

    def __init__(self, port: int, target: Address, beside: str = "") -> None:
        self.target, self.beside = target, beside
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.setblocking(False)
        self.is_open = False
        try:
            self.socket.bind((HOST, port))
            self.set_open(True)
        except OSError as error:
            self.socket.close()
            raise SettingError(
                f"the simulated nodes cannot listen on port {port}: {error.strerror}; stop what"
                " uses it, such as a cluster of `dynamo up`, or choose another base port"
            ) from None

    def set_open(self, is_open: bool) -> None:
        """Accept connections, or refuse them as a dead node does. The port stays bound."""
        if is_open:
            self.socket.listen(socket.SOMAXCONN)
        else:
            with suppress(OSError):  # it was closed already, in a fork
                self.socket.shutdown(socket.SHUT_RD)
        self.is_open = is_open


@contextmanager
def listen_on(ports: NodePorts) -> Iterator[list[Listener]]:
    """Wait until no other fault search uses these ports, and listen on them inside the block.

    Raises `SettingError` if another program is using one of the ports.
    """
    with ExitStack() as stack:
        _wait_for_turn(stack.enter_context(socket.socket(socket.AF_UNIX)), min(ports.targets))
        listeners: list[Listener] = []
        for port, target in ports.targets.items():
            listeners.append(Listener(port, target))
            stack.enter_context(listeners[-1].socket)
        yield listeners


def _wait_for_turn(lock: socket.socket, port: int) -> None:
    """Wait for the lock on this port: an abstract socket name, freed when its process exits."""
    for _ in range(int(_TURN_S_MAX / _TURN_POLL_S)):
        with suppress(OSError):
            return lock.bind(f"\0dynamo-search-{port}")
        time.sleep(_TURN_POLL_S)
    raise SettingError(f"another search has held port {port} for an hour; choose another base port")


def exempt_from_proxies(nodes: Sequence[str]) -> None:
    """Keep clients that obey `http_proxy` from sending requests for the nodes to a proxy."""
    if any(name.lower() in ("http_proxy", "all_proxy") for name in os.environ):
        exempt = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
        if exempt != "*":
            exempt = ",".join(filter(None, [exempt, HOST, "localhost", *nodes]))
        os.environ.update(no_proxy=exempt, NO_PROXY=exempt)
