"""Counts the bytes that each link has carried, on both ended and open connections.

Toxiproxy counts a connection's bytes when it ends, and nodes keep their connections open for hours.
Only the kernel knows the bytes of open connections. Linux reports them to any user on a netlink
socket (`sock_diag(7)`, what `ss --info` shows). Elsewhere there is only Toxiproxy's count.
"""

import socket
import struct
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from chaos.system.sockets import open_socket_diagnostics

_SOCK_DIAG_BY_FAMILY: Final = 20
_REQUEST_DUMP: Final = 0x301
_TCP_INFO: Final = 2
_OPEN: Final = (1 << 1) | (1 << 8)  # ESTABLISHED, CLOSE_WAIT

_HEADER: Final = struct.Struct("=IHHII")  # length, type, flags, number, port
_QUERY: Final = struct.Struct("=BBBBI48x")  # family, protocol, extensions, padding, states
_PORTS: Final = struct.Struct("!HH")  # a socket's local port and peer port
_PORTS_AT: Final = _HEADER.size + 4
_ATTRIBUTES_AT: Final = _HEADER.size + 72
_ATTRIBUTE: Final = struct.Struct("=HH")  # length, type
_ACKED: Final = struct.Struct("=Q")
_ACKED_AT: Final = 120  # tcpi_bytes_acked in struct tcp_info

_ANSWER_S_MAX: Final = 1.0


class ConnectionTraffic(NamedTuple):
    """An accepted connection: its port, the peer's, and the bytes that the peer acknowledged."""

    port: int
    peer_port: int
    sent_bytes: int


class ByteCounter:
    """Adds up what each port has sent, on open and on ended connections.

    Toxiproxy does not count connections that ended with an error while it wrote. So this class
    also sums the last byte count that it saw of each ended connection, and uses the larger sum.
    """

    def __init__(self) -> None:
        self._open: dict[tuple[int, int], int] = {}
        self._seen_ended: Counter[int] = Counter()
        self._totals: dict[int, int] = {}

    def update(
        self, opened: Iterable[ConnectionTraffic], ended: Mapping[int, int]
    ) -> dict[int, int]:
        """Return the total bytes that each port has sent so far. The totals never decrease.

        `ended` contains Toxiproxy's byte count for each port's closed connections.
        """
        now = {
            (connection.port, connection.peer_port): connection.sent_bytes for connection in opened
        }
        for (port, peer_port), sent_bytes in self._open.items():
            if now.get((port, peer_port), -1) < sent_bytes:  # closed, or its ports were reused
                self._seen_ended[port] += sent_bytes
        self._open = now
        totals = {port: max(count, self._seen_ended[port]) for port, count in ended.items()}
        for (port, _), sent_bytes in now.items():
            totals[port] += sent_bytes
        # A connection that is closing right now may be in neither count, or in both.
        for port, total in totals.items():
            self._totals[port] = max(total, self._totals.get(port, 0))
        return dict(self._totals)


def read_connection_traffic(ports: Collection[int]) -> tuple[ConnectionTraffic, ...]:
    """The connections accepted on these local ports; () if the system does not report them."""
    with suppress(OSError), open_socket_diagnostics() as kernel:
        kernel.settimeout(_ANSWER_S_MAX)
        query = _QUERY.pack(socket.AF_INET, socket.IPPROTO_TCP, 1 << (_TCP_INFO - 1), 0, _OPEN)
        length = _HEADER.size + len(query)
        kernel.send(_HEADER.pack(length, _SOCK_DIAG_BY_FAMILY, _REQUEST_DUMP, 1, 0) + query)
        return tuple(found for found in _read(kernel) if found.port in ports)
    return ()


def _read(kernel: socket.socket) -> Iterator[ConnectionTraffic]:
    while True:
        data = memoryview(kernel.recv(1 << 18))
        while data:
            length, kind, *_ = _HEADER.unpack_from(data)
            if kind != _SOCK_DIAG_BY_FAMILY:  # the end, or an error
                return
            port, peer_port = _PORTS.unpack_from(data, _PORTS_AT)
            sent_bytes = _sent_bytes(data[_ATTRIBUTES_AT:length])
            if sent_bytes is not None:
                yield ConnectionTraffic(port, peer_port, sent_bytes)
            data = data[_align(length) :]


def _sent_bytes(attributes: memoryview) -> int | None:
    while attributes:
        length, kind = _ATTRIBUTE.unpack_from(attributes)
        if kind == _TCP_INFO and length >= _ATTRIBUTE.size + _ACKED_AT + _ACKED.size:
            (sent,) = _ACKED.unpack_from(attributes, _ATTRIBUTE.size + _ACKED_AT)
            return int(sent)
        attributes = attributes[_align(length) :]
    return None


def _align(length: int) -> int:
    return (length + 3) & ~3
