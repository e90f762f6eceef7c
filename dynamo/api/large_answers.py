"""A bound on the memory that large answers take until clients have read them.

A client that asks for a large value and does not read it would hold that memory for a minute. At
the limit, the value is dropped, the request is queued, and the value is read again once memory is
free: a waiting request must not hold the memory that it waits for. Small answers are not counted,
since the number of requests in flight bounds them.
"""

import asyncio
from collections import deque
from typing import Final

from dynamo.errors import Overloaded

LARGE_BYTES: Final = 64 * 1024
"""Answers up to this size are not counted."""

WAIT_S_MAX: Final = 5.0
"""How long an answer may wait for memory."""


class LargeAnswerBudget:
    """Reserves memory for large answers.

    Attributes:
        reserved_bytes: the total size of the large answers that are not sent yet.
    """

    def __init__(self, bytes_max: int) -> None:
        """Set the limit.

        Args:
            bytes_max: the most memory for all large answers together. An answer that is larger
                still is admitted when no other holds memory.
        """
        self.reserved_bytes = 0
        self._bytes_max = bytes_max
        self._wait_queue: deque[tuple[int, asyncio.Future[None]]] = deque()

    def reserve(self, size: int) -> bool:
        """Reserve `size` bytes; False if they do not fit or other requests are waiting."""
        if self._wait_queue or not self._fits(size):
            return False
        self.reserved_bytes += size
        return True

    async def wait_to_reserve(self, size: int) -> None:
        """Reserve `size` bytes as soon as they fit; first come, first served.

        Raises:
            Overloaded: they did not fit within `WAIT_S_MAX`.
        """
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        entry = (size, turn)
        self._wait_queue.append(entry)
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                await turn
        except BaseException as error:
            if turn.done() and not turn.cancelled():
                self.release(size)
            else:
                if entry in self._wait_queue:
                    self._wait_queue.remove(entry)
                self._wake_waiters()
            if isinstance(error, TimeoutError):
                raise self.overload_error() from None
            raise

    @property
    def is_exceeded(self) -> bool:
        """Whether more than the limit is reserved."""
        return self.reserved_bytes > self._bytes_max

    def grow_reservation(self, size: int, new_size: int, *, may_exceed: bool = False) -> None:
        """Enlarge a reservation of `size` bytes, ahead of waiting requests.

        With `may_exceed`, the limit is twice as high.

        Raises:
            Overloaded: the new size does not fit; `size` bytes stay reserved.
        """
        others_bytes = self.reserved_bytes - size
        if others_bytes and others_bytes + new_size > self._bytes_max * (2 if may_exceed else 1):
            raise self.overload_error()
        self.reserved_bytes = others_bytes + new_size

    def release(self, size: int) -> None:
        """Give back `size` reserved bytes."""
        self.reserved_bytes -= size
        self._wake_waiters()

    def overload_error(self, *, definite: bool = True) -> Overloaded:
        """The error for an answer over the memory limit. Pass `definite=False` after a write."""
        error = Overloaded(f"large responses exceed the memory limit of {self._bytes_max} bytes")
        error.definite = definite
        return error

    def _wake_waiters(self) -> None:
        while self._wait_queue and self._fits(self._wait_queue[0][0]):
            size, turn = self._wait_queue.popleft()
            if turn.done():  # the waiter was cancelled, and has not left the queue yet
                continue
            self.reserved_bytes += size
            turn.set_result(None)

    def _fits(self, size: int) -> bool:
        return not self.reserved_bytes or self.reserved_bytes + size <= self._bytes_max
