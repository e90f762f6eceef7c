"""Pings, which distinguish an endpoint that is working on a request from one that is dead."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.network.time_limit import TimeLimit

PATIENCE_S = 0.4
"""How long an endpoint may be silent before it is pinged, and how long a ping may take."""

_WAIT_STEPS = 4


def patience_within(left_s: float) -> float:
    """`PATIENCE_S`, shortened for a request that has only `left_s` until its deadline."""
    return min(PATIENCE_S, left_s / 4)


class Pinger:
    """Keeps at most one ping in flight per endpoint. Must be created in a running event loop."""

    def __init__(self, endpoints: EndpointSelector, ping: Callable[[str], Awaitable[bool]]) -> None:
        self._endpoints = endpoints
        self._ping = ping
        self._now_s = asyncio.get_running_loop().time
        self._pings: dict[str, asyncio.Task[bool]] = {}
        self._is_closed = False

    async def close(self) -> None:
        """Cancel all pings."""
        self._is_closed = True
        await stop_tasks(self._pings.values())

    def ping_failed_endpoints(self) -> None:
        """Ping, in the background, the unreachable endpoints whose rest period has ended."""
        for url in self._endpoints.urls_due_for_ping(self._now_s()):
            self._start_ping(url)

    def ping_if_silent(self, url: str) -> None:
        """Ping an endpoint in the background, unless its state was observed recently."""
        if not self._is_closed and self._endpoints.answered_recently(url, self._now_s()) is None:
            self._start_ping(url)

    def while_alive(
        self, urls: Sequence[str], patience_s: float, may_give_up: Callable[[], bool]
    ) -> TimeLimit:
        """Ping `urls[0]` every `patience_s` during the block, whenever `may_give_up` returns True.

        Raises:
            TimeoutError: a ping failed, and the block was cancelled.
        """

        async def wait_until_dead() -> None:
            # Check twice, because the answer can change during the ping.
            while True:
                if may_give_up() and not await self.is_alive(urls, patience_s) and may_give_up():
                    return
                await asyncio.sleep(patience_s)

        return TimeLimit(patience_s, extension=wait_until_dead)

    async def is_alive(self, urls: Sequence[str], patience_s: float) -> bool:
        """Whether the first of `urls` answers a ping.

        The other URLs are pinged in parallel, so that failing over past several dead endpoints
        costs only one ping timeout.
        """
        now_s = self._now_s()
        if self._endpoints.all_answered_recently(urls, now_s):
            return True
        pings = [
            self._start_ping(url)
            for url in urls
            if self._endpoints.answered_recently(url, now_s) is None
        ]
        seen = self._endpoints.answered_recently(urls[0], now_s)
        if seen is None:
            return await _succeeds_within(pings[0], patience_s)
        return seen

    def _start_ping(self, url: str) -> asyncio.Task[bool]:
        """Ping an endpoint in the background, or return the ping in progress."""
        ping = self._pings.get(url)
        if ping is None:
            ping = self._pings[url] = asyncio.create_task(self._ping_in_time(url))
            ping.add_done_callback(lambda _: self._pings.pop(url))
        return ping

    async def _ping_in_time(self, url: str) -> bool:
        ping = asyncio.ensure_future(self._ping(url))
        try:
            answered = await _succeeds_within(ping, PATIENCE_S)
            self._endpoints.record_outcome(url, self._now_s(), answered=answered)
            return answered
        finally:
            if ping.cancel():
                await asyncio.wait({ping})


async def _succeeds_within(ping: asyncio.Future[bool], timeout_s: float) -> bool:
    """Wait in several steps, so that a stall of the event loop uses up only one of them."""
    for _ in range(_WAIT_STEPS):
        await asyncio.wait({ping}, timeout=timeout_s / _WAIT_STEPS)
        if ping.done():
            return not ping.cancelled() and ping.result()
    return False
