"""The limit of open files and sockets, and the share of them for clients."""

import sys
from typing import NamedTuple


class ClientFileBudget(NamedTuple):
    """The open files reserved for clients; the others are for peers and the disk.

    Attributes:
        connections_max: the most client connections.
        backlog: the most connections that wait to be accepted.
    """

    connections_max: int
    backlog: int


CLIENTS_MOST = ClientFileBudget(connections_max=8192, backlog=1024)
"""The largest client budget. An idle connection costs 8 KiB, plus up to 4 KiB of read data."""

FILES_WANTED = 10 * 1024


def client_budget(files: int) -> ClientFileBudget:
    """The clients' part of an open-file limit: 80 % for connections, 10 % for the backlog."""
    return ClientFileBudget(
        connections_max=min(CLIENTS_MOST.connections_max, max(files * 8 // 10, 1)),
        backlog=min(CLIENTS_MOST.backlog, max(files // 10, 1)),
    )


def raise_open_file_limit(wanted: int) -> int:
    """Raise the limit of open files to `wanted` if possible. Returns the number allowed.

    The soft limit is often only 1,024, for the sake of old programs. A process may raise it to the
    hard limit.
    """
    if sys.platform == "win32":
        return wanted
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    raised = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
    except (ValueError, OSError):  # some systems have a further limit
        return soft
    return raised
