"""Charges a Redis connection's buffered input to the node's memory budget."""

import asyncio
from collections.abc import Callable
from typing import Final

from dynamo.api.client_source import ClientSource
from dynamo.api.memory.gate import REDIS_GROUP
from dynamo.errors import Overloaded
from dynamo.features.redis.server.commands.command import RedisClient

WAIT_S_MAX: Final = 30.0
"""How long input may wait for memory. A command's own timeout starts once it has arrived."""


class InputMemory:
    """Decides whether a connection may read more input.

    Attributes:
        waiting: the task that waits for memory; the socket must not be read while it is set.
    """

    def __init__(self, client: RedisClient, source: ClientSource) -> None:
        self.waiting: asyncio.Task[None] | None = None
        self._has_waited = False
        self._client = client
        self._source = source
        self._reservation = client.memory.reservation
        self._command_bytes_max = client.api.config.object_bytes_max
        self._size_bytes = 0

    def may_read_ahead(self, held_bytes: int, *, is_essential: bool) -> bool:
        """Whether to read more, although a complete command is already waiting.

        A long pipeline holds its input for minutes. So unless the connection cannot advance without
        reading (`is_essential`), it leaves half of the node's input memory to other requests.
        """
        buffers = self._client.api.memory.buffers
        has_spare_memory = buffers.input_bytes < buffers.bytes_max // 2
        return held_bytes < self._command_bytes_max and (is_essential or has_spare_memory)

    def resize(self, size_bytes: int, on_wait_ended: Callable[[bool], None]) -> None:
        """Charge `size_bytes`. After any wait, the callback is told whether they were granted."""
        if size_bytes == self._size_bytes:
            return
        if size_bytes < self._size_bytes:
            self._has_waited = False
        self._size_bytes = size_bytes
        reservation = self._reservation
        if self.waiting is not None:
            reservation.cancel_input_wait()
            self.waiting.cancel()
            self.waiting = None
        final_bytes = max(size_bytes, self._command_bytes_max)
        if size_bytes <= reservation.input_bytes:
            reservation.shrink_input(size_bytes)
        elif not reservation.try_input(REDIS_GROUP, size_bytes, final_bytes, is_size_known=False):
            self.waiting = asyncio.create_task(self._wait(final_bytes, on_wait_ended))

    async def _wait(self, final_bytes: int, on_ended: Callable[[bool], None]) -> None:
        is_granted = True
        is_first = not self._has_waited
        self._has_waited = True
        try:
            with self._source.track_input_wait(self._client.database, is_first=is_first):
                await self._reservation.wait_for_input(
                    REDIS_GROUP, self._size_bytes, final_bytes, WAIT_S_MAX, is_size_known=False
                )
        except Overloaded:
            is_granted = False
        self.waiting = None
        on_ended(is_granted)
