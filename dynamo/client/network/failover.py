"""Failover: tries the endpoints one after the other until one answers, within one deadline.

After a failure, a request is sent to the next endpoint only if it may be repeated, like a read, or
if it certainly had no effect. A write of unknown outcome may have been applied, and sending it
again would create a concurrent write. Nor is a write sent again if the nodes have no free space.

A slow answer looks like a dead endpoint at first, so an endpoint that is silent for `PATIENCE_S` is
pinged. If it does not answer the ping either, a read goes to the next endpoint. A write cannot fail
over once it is sent, so it is sent only to an endpoint that has just answered. However many
endpoints are silent, they delay a request by less than one second.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import TypeVar

from dynamo.client.errors import Lost, NoAnswer, Unreachable
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.requests import ClientRequest, EndpointAttempt
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, OutOfSpace, QuorumError

PATIENCE_S = 0.4
"""How long an endpoint may be silent before it is pinged, and how long a ping may take."""

_T = TypeVar("_T")


class Failover:
    """Sends requests to the endpoints of a cluster. Must be created in a running event loop."""

    def __init__(self, endpoints: EndpointSelector, ping: Callable[[str], Awaitable[bool]]) -> None:
        """Start without requests.

        Args:
            endpoints: the endpoints to use.
            ping: returns whether an endpoint answers a ping.
        """
        self._endpoints = endpoints
        self._ping = ping
        self._now_s = asyncio.get_running_loop().time
        self._pings: dict[str, asyncio.Task[bool]] = {}

    async def close(self) -> None:
        """Cancel all pings."""
        pings = list(self._pings.values())
        for ping in pings:
            ping.cancel()
        await asyncio.gather(*pings, return_exceptions=True)

    async def send_with_failover(
        self,
        request: ClientRequest,
        deadline_s: float,
        ask: Callable[[EndpointAttempt], Coroutine[None, None, _T]],
        preferred: Sequence[str] = (),
    ) -> _T:
        """The first answer of any endpoint; the `preferred` ones are tried first.

        Raises:
            BadRequest: an endpoint rejected the request.
            DynamoError: the most informative failure, with the others as its notes.
        """
        for url in self._endpoints.urls_due_for_ping(self._now_s()):
            self._start_ping(url)
        failures: list[DynamoError] = []
        untried = self._endpoints.ordered_urls(preferred)
        while untried:
            url, *untried = self._endpoints.order_by_failure(untried)
            try:
                if not untried and not any(map(_is_from_node, failures)):
                    left_s = deadline_s - self._now_s()
                    answer = await ask(EndpointAttempt(url=url, dial_s=left_s, answer_s=left_s))
                else:
                    answer = await self._ask_with_pings(request, deadline_s, ask, [url, *untried])
            except BadRequest:
                raise  # all endpoints would reject it
            except DynamoError as error:
                has_failed = isinstance(error, Unreachable | Lost | DeadlineExceeded)
                self._endpoints.record_outcome(url, self._now_s(), answered=not has_failed)
                failures.append(error)
                may_go_on = error.definite or request.may_be_repeated
                if not may_go_on or isinstance(error, OutOfSpace) or self._now_s() >= deadline_s:
                    break
            else:
                self._endpoints.record_outcome(url, self._now_s(), answered=True)
                return answer
        raise _most_informative(failures)

    async def _ask_with_pings(
        self,
        request: ClientRequest,
        deadline_s: float,
        ask: Callable[[EndpointAttempt], Coroutine[None, None, _T]],
        urls: Sequence[str],
    ) -> _T:
        """Send the request to `urls[0]`, and give up early if that endpoint does not answer pings.

        Raises:
            Unreachable, NoAnswer: the endpoint does not answer pings.
        """
        url = urls[0]
        left_s = deadline_s - self._now_s()
        patience_s = min(PATIENCE_S, left_s / 4)
        if not request.may_be_repeated:
            if not await self._is_alive(urls, patience_s):
                raise Unreachable(f"{url} failed a ping, so nothing was sent to it")
            left_s = deadline_s - self._now_s()
            return await ask(EndpointAttempt(url=url, dial_s=patience_s, answer_s=left_s))
        if self._endpoints.has_failed(url) and not await self._is_alive(urls, patience_s):
            raise NoAnswer(f"no answer from {url}", definite=request.is_read)
        # Leave half of the time for other endpoints, since this one may answer pings but hang on
        # requests.
        attempt = EndpointAttempt(url=url, dial_s=left_s / 2, answer_s=left_s / 2)
        asking = asyncio.create_task(ask(attempt))
        try:
            while not (await asyncio.wait({asking}, timeout=patience_s))[0]:
                if not await self._is_alive(urls, patience_s) and not asking.done():
                    raise NoAnswer(f"no answer from {url}", definite=request.is_read)
            return await asking
        finally:
            asking.cancel()
            await asyncio.wait({asking})

    async def _is_alive(self, urls: Sequence[str], patience_s: float) -> bool:
        """Whether the first of `urls` answers a ping.

        The other URLs are pinged in parallel, so that failing over past several dead endpoints
        costs only one ping timeout.
        """
        now_s = self._now_s()
        pings = [
            self._start_ping(url)
            for url in urls
            if self._endpoints.answered_recently(url, now_s) is None
        ]
        seen = self._endpoints.answered_recently(urls[0], now_s)
        if seen is None:
            done, _ = await asyncio.wait({pings[0]}, timeout=patience_s)
            return any(ping.result() for ping in done if not ping.cancelled())
        return seen

    def _start_ping(self, url: str) -> asyncio.Task[bool]:
        """Ping an endpoint in the background, or return the ping in progress."""
        ping = self._pings.get(url)
        if ping is None:
            ping = self._pings[url] = asyncio.create_task(self._ping_in_time(url))
            ping.add_done_callback(lambda _: self._pings.pop(url))
        return ping

    async def _ping_in_time(self, url: str) -> bool:
        try:
            async with asyncio.timeout(PATIENCE_S):
                answered = await self._ping(url)
        except TimeoutError:
            answered = False
        self._endpoints.record_outcome(url, self._now_s(), answered=answered)
        return answered


def _is_from_node(error: DynamoError) -> bool:
    """Whether a node sent this error, as opposed to a network failure or timeout."""
    return not isinstance(error, Unreachable | Lost | NoAnswer)


def _most_informative(failures: Sequence[DynamoError]) -> DynamoError:
    """The most informative failure, with the others as its notes.

    A write of unknown outcome comes first, then missed quorums, then other answers of nodes.
    """

    def telling(error: DynamoError) -> tuple[bool, bool, bool]:
        return not error.definite, _is_from_node(error), isinstance(error, QuorumError)

    best = max(reversed(failures), key=telling)
    for error in failures:
        if error is not best:
            best.add_note(str(error))
    return best
