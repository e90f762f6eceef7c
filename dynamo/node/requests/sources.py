"""Attributes key requests to clients, for reports and late writes but never for access control."""

from contextvars import ContextVar
from typing import Final, Protocol

from dynamo.core.reports.traffic_rankings import ClientName


class RequestSource(Protocol):
    """A client connection. It is identified only for the few requests that are reported."""

    def identify(self) -> ClientName:
        """The client that sent the connection's current request."""
        ...

    def is_waiting_after_read(self, read_s: float) -> bool:
        """Whether the client is known to be waiting for a write whose read took this long.

        Raises:
            RequestError: the client has left, or its request has expired.
        """
        ...


TASK_SOURCE: Final = ContextVar[RequestSource | None]("request_source", default=None)
"""The source of the key requests that the current task awaits.

A front end that starts a key request outside its connection's task sets `KeyRequest.source` itself.
"""
