"""Locks and reserves loopback ports, and opens the socket that reports connection statistics."""

import errno
import fcntl
import os
import socket
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Final

_HELD_CODES: Final = frozenset({errno.EADDRINUSE, errno.EAGAIN, errno.EACCES})
_NETLINK_SOCK_DIAG: Final = 4


def try_lock_port(port: int, until: ExitStack) -> bool:
    """Take the advisory lock on a port number. False if another process holds it.

    The lock is released when `until` is closed or this process exits. On Linux it is an abstract
    socket name, which belongs to the network namespace just as the port does. Elsewhere it is one
    byte of a temporary file.

    Raises:
        OSError: the lock cannot be created.
    """
    with ExitStack() as stack:
        if sys.platform == "linux":
            name = stack.enter_context(socket.socket(socket.AF_UNIX))
        else:
            path = Path(tempfile.gettempdir(), f"dynamo-search-{os.getuid()}.lock")
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            stack.callback(os.close, file)
        try:
            if sys.platform == "linux":
                name.bind(f"\0dynamo-search-{port}")
            else:
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        except OSError as error:
            if error.errno in _HELD_CODES:
                return False
            raise
        until.enter_context(stack.pop_all())
        return True


def keep_port_from_clients(host: str, port: int, until: ExitStack) -> None:
    """Keep outgoing connections from using a port as their source, while nothing listens on it.

    Only Linux can do this. On macOS a second socket could not bind the port, and connections to it
    would time out instead of being refused.
    """
    if sys.platform == "linux":
        placeholder = until.enter_context(socket.socket())
        placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        placeholder.bind((host, port))


def open_socket_diagnostics() -> socket.socket:
    """Open Linux's netlink socket for sock_diag(7). Raises `OSError` on other systems."""
    if sys.platform == "linux":
        return socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG)
    raise OSError(errno.EAFNOSUPPORT, "only Linux reports the traffic of connections")
