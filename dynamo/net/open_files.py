"""The limit of open files and sockets, and the share of them for clients."""

from typing import NamedTuple


class ClientFileBudget(NamedTuple):
    """The open files reserved for clients; the others are for peers and the disk.

    Attributes:
        connections_max: the most client connections.
        backlog: the most connections that wait to be accepted.
        watch_connections_max: further connections that only watches may use.
    """

    connections_max: int
    backlog: int
    watch_connections_max: int = 0


CLIENTS_MOST = ClientFileBudget(connections_max=8192, backlog=1024)
"""The largest client budget. An idle connection costs 8 KiB, plus up to 4 KiB of read data."""

FILES_WANTED = 10 * 1024

FILES_FOR_WATCHES = 10_000
"""Further files that a node uses if its limit allows them."""


def client_budget(files: int) -> ClientFileBudget:
    """The clients' part of an open-file limit: 80 % for connections, 10 % for the backlog."""
    return ClientFileBudget(
        connections_max=min(CLIENTS_MOST.connections_max, max(files * 8 // 10, 1)),
        backlog=min(CLIENTS_MOST.backlog, max(files // 10, 1)),
        watch_connections_max=min(max(files - FILES_WANTED, 0), FILES_FOR_WATCHES),
    )
