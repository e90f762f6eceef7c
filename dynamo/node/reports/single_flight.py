"""Shares one answer between all who ask for it at about the same time."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from dynamo.errors import DynamoError

_T = TypeVar("_T")

_FAILURE_S = 1.0
"""How long a failure is cached. Otherwise the queued callers would each try, and fail, in turn."""

_PROVISIONAL_S = 2.0
"""How long the first provisional result is cached. The time doubles for each further one."""


class SingleFlight(Generic[_T]):
    """A cached result that one caller computes while the others wait.

    If that caller is cancelled, the next one takes over.
    """

    def __init__(
        self,
        make: Callable[[], Awaitable[_T]],
        fresh_s: float,
        stamp: Callable[[], object],
        is_provisional: Callable[[_T], bool] = lambda result: False,
    ) -> None:
        """Start without an answer.

        Args:
            make: makes the answer; it must have a deadline.
            fresh_s: how long an answer is used.
            stamp: an answer is also outdated once this returns something else.
            is_provisional: whether a result is likely to improve soon, and so expires early.
        """
        self._compute = make
        self._fresh_s = fresh_s
        self._cache_key = stamp
        self._is_provisional = is_provisional
        self._provisional_s = _PROVISIONAL_S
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
            if self._cached_result is not None and self._cached_result[0] != stamp:
                self._cached_result = None
                self._provisional_s = _PROVISIONAL_S
            if self._cached_result is None or clock_s() >= self._until_s:
                try:
                    result = await self._compute()
                    self._cached_result = stamp, result
                    self._until_s = clock_s() + self._next_lifetime_s(result)
                except DynamoError as error:
                    self._cached_result = stamp, error
                    self._until_s = clock_s() + _FAILURE_S
            answer = self._cached_result[1]
        if isinstance(answer, DynamoError):
            raise answer.with_traceback(None)
        return answer

    def _next_lifetime_s(self, result: _T) -> float:
        if not self._is_provisional(result):
            self._provisional_s = _PROVISIONAL_S
            return self._fresh_s
        lifetime_s = min(self._provisional_s, self._fresh_s)
        self._provisional_s = 2 * lifetime_s
        return lifetime_s
