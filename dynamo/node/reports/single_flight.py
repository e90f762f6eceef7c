"""Shares one answer between all who ask for it at about the same time."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from dynamo.errors import DynamoError

_T = TypeVar("_T")

_FAILURE_S = 1.0
"""How long a failure is cached. Otherwise the queued callers would each try, and fail, in turn."""


class SingleFlight(Generic[_T]):
    """A cached result that one caller computes while the others wait.

    If that caller is cancelled, the next one takes over.
    """

    def __init__(
        self, make: Callable[[], Awaitable[_T]], fresh_s: float, stamp: Callable[[], object]
    ) -> None:
        """Start without an answer.

        Args:
            make: makes the answer; it must have a deadline.
            fresh_s: how long an answer is used.
            stamp: an answer is also outdated once this returns something else.
        """
        self._compute = make
        self._fresh_s = fresh_s
        self._cache_key = stamp
        self._lock = asyncio.Lock()
        self._cached_result: tuple[object, _T | DynamoError] | None = None
        self._until_s = -math.inf

    async def get(self) -> _T:
        """The cached result, which is computed again first if it is outdated.

        Raises:
            DynamoError: it could not be made.
        """
        clock_s = asyncio.get_running_loop().time
        async with self._lock:
            stamp = self._cache_key()
            if (
                self._cached_result is None
                or self._cached_result[0] != stamp
                or clock_s() >= self._until_s
            ):
                try:
                    self._cached_result = stamp, await self._compute()
                    self._until_s = clock_s() + self._fresh_s
                except DynamoError as error:
                    self._cached_result = stamp, error
                    self._until_s = clock_s() + _FAILURE_S
            answer = self._cached_result[1]
        if isinstance(answer, DynamoError):
            raise answer.with_traceback(None)
        return answer
