"""Allocates ports that stay free even while nothing is listening on them.

All ports are below 32768, where the kernel's ephemeral range begins. Otherwise an outgoing
connection could take the port of a proxy or node while it is down.

For the same reason, a process reserves a whole block of ports before handing out any of them, which
lets labs and tests run concurrently. To reserve a block, the process binds the UDP port with the
block's first number. Only one process can do so, the socket does not conflict with any TCP server,
and the kernel releases it when the process exits.
"""

import os
import random
import socket
from collections import deque
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final

from chaos.errors import MeshError
from dynamo.local.cluster import REDIS_PORT_OFFSET, RPC_PORT_OFFSET

HOST: Final = "127.0.0.1"

_LINK_BLOCKS: Final = range(10_000, 18_000, 100)
_NODE_BLOCKS: Final = range(18_000, 30_000, 50)

_LINK_BLOCKS_MAX: Final = 20
"""A cluster with all its links and probes takes about a hundred ports."""

_NODE_BLOCKS_MAX: Final = 18
"""How many port blocks for nodes stay reserved. A cluster takes three: HTTP, peers and Redis."""


class _Reservations:
    """Holds this process's newest port blocks. It releases older ones, whose clusters are gone."""

    def __init__(self, blocks_max: int) -> None:
        self._blocks_max = blocks_max
        self._descriptors: deque[int] = deque()

    def reserve(self, block: int) -> bool:
        """Reserve a block. False if this or another process has it already."""
        with socket.socket(type=socket.SOCK_DGRAM) as lock:
            try:
                lock.bind((HOST, block))
            except OSError:
                return False
            self._descriptors.append(lock.detach())
        if len(self._descriptors) > self._blocks_max:
            os.close(self._descriptors.popleft())
        return True


_of_links: Final = _Reservations(_LINK_BLOCKS_MAX)
_of_nodes: Final = _Reservations(_NODE_BLOCKS_MAX)

_unused: Final[deque[int]] = deque()
"""The ports of the newest block for links that have not been handed out yet."""


def _link_ports() -> Iterator[int]:
    blocks = random.sample(_LINK_BLOCKS, len(_LINK_BLOCKS))
    while _unused or blocks:
        if _unused:
            yield _unused.popleft()
        elif _of_links.reserve(block := blocks.pop()):
            _unused.extend(range(block, block + _LINK_BLOCKS.step))


def free_ports(count: int, *, avoid: Collection[int] = ()) -> tuple[int, ...]:
    """Reserve `count` free ports that are not in `avoid`, and return them in ascending order.

    Raises:
        MeshError: not enough ports are free.
    """
    usable = (port for port in _link_ports() if port not in avoid and is_port_free(port))
    free = sorted(islice(usable, count))
    if len(free) < count:
        raise MeshError(
            f"cannot find {count} free ports between {_LINK_BLOCKS.start} and {_LINK_BLOCKS.stop}"
            f" on {HOST}"
        )
    return tuple(free)


def free_base_port(nodes: int) -> int:
    """Reserve a base port for a local cluster, such that its HTTP, peer and Redis ports are free.

    Raises:
        MeshError: no such port was found.
    """
    offsets = 0, RPC_PORT_OFFSET, REDIS_PORT_OFFSET
    for base_port in random.sample(_NODE_BLOCKS, len(_NODE_BLOCKS)):
        ports = [base_port + i + offset for i in range(nodes) for offset in offsets]
        blocks = {port - port % _NODE_BLOCKS.step for port in ports}
        if all(map(is_port_free, ports)) and all(map(_of_nodes.reserve, blocks)):
            return base_port
    raise MeshError(
        f"cannot find {nodes} consecutive free ports between {_NODE_BLOCKS.start} and"
        f" {_NODE_BLOCKS.stop}"
    )


def is_port_free(port: int) -> bool:
    """Whether a server could listen on this port now."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
        return True
