"""Makes concurrent repairs take turns with their large states, to bound the bytes in flight."""

import asyncio
from collections.abc import Awaitable, Callable
from copy import copy
from typing import TypeVar

from dynamo.errors import PeerError
from dynamo.node.calls import raise_if_error

_T = TypeVar("_T")


class LargeTransferQueue:
    """Runs one batch's transfers to and from a peer, one at a time.

    Each transfer must read or request its state only when it starts, so that no old state waits
    here (`node/tombstones/collector.py`).
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._peer_error: PeerError | None = None

    async def run(self, transfer: Callable[[], Awaitable[_T]]) -> _T:
        """Run a transfer after the earlier ones have ended, and return its result.

        Raises:
            PeerError: this or an earlier transfer could not reach the peer. Failing early saves a
                timeout for each waiting transfer.
        """
        async with self._lock:
            raise_if_error(self._peer_error)
            try:
                return await transfer()
            except PeerError as error:
                self._peer_error = copy(error)  # without the traceback, which refers to the state
                raise
