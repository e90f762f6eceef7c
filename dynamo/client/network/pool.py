"""A connection pool that reports when a request gets its connection.

Until then nothing has been sent, so even a write can fail definitely or move to another endpoint.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import aiohttp
from aiohttp.connector import Connection

_on_connected: ContextVar[Callable[[], None] | None] = ContextVar("on_connected", default=None)


class ReportingConnector(aiohttp.TCPConnector):
    """Calls the function given to `report_connection` before it hands out a connection."""

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:  # noqa: ANN401 - passed through
        """See `aiohttp.BaseConnector.connect`."""
        connection = await super().connect(*args, **kwargs)
        if (on_connected := _on_connected.get()) is not None:
            on_connected()
        return connection


@contextmanager
def report_connection(on_connected: Callable[[], None]) -> Iterator[None]:
    """Call `on_connected` when a request that is made in this block gets a connection."""
    token = _on_connected.set(on_connected)
    try:
        yield
    finally:
        _on_connected.reset(token)
