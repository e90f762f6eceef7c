"""A request as handlers see it."""

from collections.abc import Mapping
from typing import Protocol

import msgspec


class Body(Protocol):
    """The body of a request, as far as it has arrived."""

    def is_eof(self) -> bool:
        """Whether all of it has arrived."""
        ...

    def read_nowait(self) -> bytes:
        """What has arrived and was not read yet."""
        ...

    async def readany(self) -> bytes:
        """The next piece; empty at the end. A client that expects `100 Continue` is sent that.

        Raises:
            ConnectionError: the rest cannot be read.
        """
        ...


class Request(msgspec.Struct):
    """One request.

    Attributes:
        raw_path: with the query, not decoded.
        headers: names are compared without regard to case, and each name occurs once.
        content_length: None if it is not announced.
        keeps_alive: whether the client may send another request on the connection.
        is_http_1_0: or older; such a client knows no chunks.
        large_head_bytes: what its head adds to the memory of large heads.
    """

    method: str
    raw_path: str
    headers: Mapping[str, str]
    content: Body
    content_length: int | None = None
    keeps_alive: bool = True
    is_http_1_0: bool = False
    large_head_bytes: int = 0
