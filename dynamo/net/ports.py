"""Binds the ports of a node, and explains why one cannot be used."""

import errno
import socket
from collections.abc import Iterable
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

from dynamo.core.ids import Address
from dynamo.errors import AddressUnavailable, StartupError
from dynamo.settings.schema import NodeConfig

_NO_SUCH_ADDRESS: Final = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})


def bind_all(found: Iterable[tuple[Any, ...]]) -> list[socket.socket]:
    """A bound socket for each result of `getaddrinfo` that is an address of this machine.

    A socket on `::` takes IPv4 clients too, since a setting names only one host.

    Raises:
        OSError: one of the addresses is taken, or this machine has none of them.
    """
    bound = []
    with ExitStack() as on_failure:
        for family, kind, _, _, sockaddr in dict.fromkeys(found):
            try:
                bound.append(on_failure.enter_context(_bind(family, kind, sockaddr)))
            except OSError as error:
                if error.errno not in _NO_SUCH_ADDRESS:  # skip e.g. ::1 if there is no IPv6
                    raise
        on_failure.pop_all()
    if not bound:
        raise OSError(errno.EADDRNOTAVAIL, "address is not available on this machine")
    return bound


def _bind(family: int, kind: int, sockaddr: tuple[Any, ...]) -> socket.socket:
    port = socket.socket(family, kind)
    try:
        port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores TIME_WAIT
        if family == socket.AF_INET6:
            port.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, sockaddr[0] != "::")
        port.bind(sockaddr)
    except OSError:
        port.close()
        raise
    return port


class Port(NamedTuple):
    """An address to listen on, with the names that its error messages use.

    Attributes:
        address: host and port.
        purpose: who connects to it.
        host_setting: the setting or option that sets the host.
        port_setting: the setting or option that sets the port.
    """

    address: Address
    purpose: str
    host_setting: str
    port_setting: str

    def require_free(self, *, may_be_in_use: bool = False) -> None:
        """Check that a process can listen here, with `may_be_in_use` once the port is released.

        Raises:
            StartupError: it cannot.
        """
        try:
            for probe in bind_all(socket.getaddrinfo(*self.address, type=socket.SOCK_STREAM)):
                probe.close()
        except OSError as error:
            if not (may_be_in_use and error.errno == errno.EADDRINUSE):
                raise self.explain_listen_error(error) from error

    def explain_listen_error(self, error: OSError) -> StartupError:
        """The error for a failed attempt to listen, with its cause and remedy."""
        kind = StartupError
        if isinstance(error, socket.gaierror):
            kind = AddressUnavailable
            why = f"cannot resolve the host name ({error.strerror}); correct {self.host_setting}"
        elif error.errno == errno.EADDRINUSE:
            why = (
                "the port is in use by another process; stop that process, or change"
                f" {self.port_setting}"
            )
        elif error.errno == errno.EACCES:
            why = f"only root may use this port; set {self.port_setting} to 1024 or higher"
        elif error.errno == errno.EADDRNOTAVAIL:
            kind = AddressUnavailable
            why = (
                f"{error.strerror}; set {self.host_setting} to a local address or 0.0.0.0, and"
                " advertise_host to the address that other nodes connect to"
            )
        else:
            why = f"{error.strerror}; check {self.host_setting} and {self.port_setting}"
        return kind(f"cannot listen on {self.address} for {self.purpose}: {why}")


def http_port(config: NodeConfig) -> Port:
    """A node's port for HTTP clients."""
    return Port(config.http_address, "HTTP", "[node] http_host", "[node] http_port")


def redis_port(config: NodeConfig) -> Port:
    """A node's port for Redis clients."""
    return Port(config.redis_address, "Redis clients", "[node] http_host", "[node] redis_port")


def rpc_port(config: NodeConfig) -> Port:
    """A node's port for other nodes."""
    return Port(config.rpc_address, "peers", "[node] rpc_host", "[node] rpc_port")


def link_port(config: NodeConfig) -> Port:
    """A node's port for other regions."""
    return Port(config.link_address, "other regions", "[node] rpc_host", "[node] link_port")


def ports_of(config: NodeConfig) -> list[Port]:
    """All ports on which a node listens."""
    ports = (http_port(config), rpc_port(config), link_port(config), redis_port(config))
    return [port for port in ports if port.address.port]
