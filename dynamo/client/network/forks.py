"""Makes a forked child release the client sockets that it inherits.

The kernel ends a connection only when its last descriptor is closed. A child's copy would therefore
suppress the reset that withdraws an abandoned write (`pool.py`).
"""

import os
import socket
from contextlib import suppress
from weakref import WeakSet

from aiohttp import AddrInfoType

_sockets: WeakSet[socket.socket] = WeakSet()


def new_uninherited_socket(address: AddrInfoType) -> socket.socket:
    """Create a socket for this address, which a forked child does not keep open."""
    family, kind, protocol, _, _ = address
    created = socket.socket(family, kind, protocol)
    _sockets.add(created)
    return created


def _release_inherited_sockets() -> None:
    """Replace each socket with an empty pipe, which does not disturb the parent's connection.

    Closing a descriptor would free its number, which the inherited transport still refers to.
    """
    if not _sockets:
        return
    placeholder, write_end = os.pipe()
    os.close(write_end)
    for inherited in _sockets:
        with suppress(OSError):  # the socket is already closed
            os.dup2(placeholder, inherited.fileno(), inheritable=False)
    os.close(placeholder)
    _sockets.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_release_inherited_sockets)
