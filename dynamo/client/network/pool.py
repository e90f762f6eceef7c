"""A connection pool that reports when a request gets its connection.

Until then nothing has been sent, so even a write can fail definitely or move to another endpoint.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import aiohttp
from aiohttp.connector import Connection

on_connected: ContextVar[Callable[[], None] | None] = ContextVar("on_connected", default=None)
"""The function to call when the current task's request gets a connection."""


class ReportingConnector(aiohttp.TCPConnector):
    """Calls `on_connected` before it hands out a connection."""

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:  # noqa: ANN401 - passed through
        """See `aiohttp.BaseConnector.connect`."""
        connection = await super().connect(*args, **kwargs)
        if (report := on_connected.get()) is not None:
            report()
        return connection
