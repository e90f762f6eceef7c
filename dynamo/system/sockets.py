"""Socket options and events whose names differ between systems."""

import select
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

if sys.platform == "linux":
    import fcntl
    import termios

LINGER_RESET: Final = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
"""The value of `SO_LINGER` with which closing a socket discards unsent data and sends a reset."""


def enable_keepalive(port: socket.socket, *, idle_s: int, interval_s: int, probes: int) -> None:
    """Enable TCP keepalive, with those of the settings that the system supports."""
    port.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", idle_s),
        ("TCP_KEEPALIVE", idle_s),  # its name on macOS
        ("TCP_KEEPINTVL", interval_s),
        ("TCP_KEEPCNT", probes),
    ):
        if hasattr(socket, name):
            port.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_unsent_bytes(port: socket.socket, size_bytes: int) -> None:
    """Limit the output that waits in the kernel, if the system can. Data in flight is exempt."""
    if hasattr(socket, "TCP_NOTSENT_LOWAT"):
        with suppress(OSError):  # the socket may have been closed just now
            port.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, size_bytes)


def count_unacknowledged_bytes(descriptor: int) -> int:
    """The output that the kernel still holds for a connection, or 0 if that is unknown."""
    if sys.platform == "linux":
        with suppress(OSError):  # the socket may have been closed just now
            count = fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(struct.calcsize("i")))
            return int.from_bytes(count, sys.byteorder)
    return 0


def has_hung_up(descriptor: int) -> bool:
    """Whether the peer has closed its end of a connection, even if unread data remains."""
    poll = select.poll()
    poll.register(descriptor, getattr(select, "POLLRDHUP", select.POLLHUP))
    return bool(poll.poll(0))


def is_reset(descriptor: int) -> bool:
    """Whether a connection was reset. Linux still delivers the input that arrived before that.

    This clears the socket's error, so a reset is reported only once. The caller must remember it.
    """
    poll = select.poll()
    poll.register(descriptor, select.POLLHUP)
    events = poll.poll(0)
    if not (events and events[0][1] & (select.POLLHUP | select.POLLERR)):
        return False
    # macOS reports a reset and a normal close alike, as POLLHUP.
    borrowed = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, descriptor)
    try:
        return borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0
    finally:
        borrowed.detach()


def is_readable(descriptor: int) -> bool:
    """Whether a connection has unread input, or has been closed by the peer."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))
