"""Failover and hedging: gets a response from one of the endpoints, within one deadline.

After a failure, a request goes to the next endpoint only if it may be repeated, like a read or a
write with an idempotency key, or if it certainly had no effect. Any other write of unknown outcome
may have been applied, and sending it again would create a concurrent write. If no node responds, a
repeatable request whose connection broke is sent once more, on a new connection. A write that a
node rejects after a freeze is repeated for as long as its deadline allows.

A single-key read does not wait for a failure. Once it is late, it is also sent to the next
endpoint, and the first conclusive response wins. All other requests are in flight at no more than
one endpoint at a time.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from dataclasses import replace
from typing import TypeVar

from dynamo.client.network.attempts import RequestAttempts, is_conclusive, is_large
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.health import HEDGE_S, EndpointHealth
from dynamo.client.network.pings import PATIENCE_S, Pinger
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.requests import ClientRequest, EndpointAttempt
from dynamo.errors import BadRequest, DynamoError

_COPIES_MAX = 3
"""The most endpoints that one read waits for concurrently."""

_T = TypeVar("_T")


class Failover:
    """Sends requests to the endpoints of a cluster. Must be created in a running event loop."""

    def __init__(
        self,
        endpoints: EndpointSelector,
        ping: Callable[[str], Awaitable[bool]],
        hedge_s: float | None = HEDGE_S,
    ) -> None:
        """Start without requests.

        Args:
            endpoints: the endpoints to use.
            ping: returns whether an endpoint responds to a ping.
            hedge_s: see `Client`.
        """
        self.health = EndpointHealth(endpoints, hedge_s)
        self._endpoints = endpoints
        self._pinger = Pinger(endpoints, ping)
        self._probes: dict[str, asyncio.Task[object]] = {}
        self._is_closed = False

    async def close(self) -> None:
        """Cancel all background work."""
        self._is_closed = True
        self.health.close()
        try:
            await stop_tasks(self._probes.values())
        finally:
            await self._pinger.close()

    async def send_with_failover(
        self,
        request: ClientRequest,
        deadline_s: float,
        ask: Callable[[EndpointAttempt], Coroutine[None, None, _T]],
        preferred: Sequence[str] = (),
    ) -> _T:
        """The first response from any endpoint; the `preferred` ones are tried first.

        Raises:
            BadRequest: an endpoint rejected the request.
            DynamoError: the most informative failure, with the others as its notes.
        """
        self._pinger.ping_failed_endpoints()
        urls = self._endpoints.ordered_urls(preferred)
        attempts = RequestAttempts(
            request=request,
            deadline_s=deadline_s,
            ask=ask,
            untried=urls,
            is_timed=len(urls) > 1 and self.health.is_timed(request),
            endpoints=self._endpoints,
            health=self.health,
            pinger=self._pinger,
        )
        if attempts.is_timed and request.is_read:
            return await self._send_hedged(attempts)
        while attempts.may_continue:
            if attempts.is_timed and len(attempts.untried) > 1:
                await attempts.prefer_responsive_endpoints()
            outcome = await attempts.send_to(attempts.take_endpoint())
            if isinstance(outcome, BadRequest):
                raise outcome  # all endpoints would reject it
            if not isinstance(outcome, DynamoError):
                return outcome
        raise attempts.most_informative_failure()

    async def _send_hedged(self, attempts: RequestAttempts[_T]) -> _T:
        self.health.record_read()
        running: dict[str, asyncio.Task[_T | DynamoError]] = {}  # oldest first
        inconclusive: list[_T] = []
        loop = asyncio.get_running_loop()

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        async def send_and_wake(url: str) -> _T | DynamoError:
            try:
                return await attempts.send_to(url)
            finally:
                wake()  # one iteration of the event loop sooner than `asyncio.wait` would

        try:
            while running or (attempts.may_continue and not inconclusive):
                woken: asyncio.Future[None] = loop.create_future()
                wait_s = None if inconclusive else self._time_until_next_copy_s(attempts, running)
                if wait_s == 0:
                    url = attempts.take_endpoint()
                    wait_s = self.health.hedge_s
                    running[url] = loop.create_task(send_and_wake(url))
                # Always set a timer: a task that is cancelled before it starts cannot call `wake`.
                timer = loop.call_later(wait_s or PATIENCE_S, wake)
                try:
                    await woken
                finally:
                    timer.cancel()
                for url in [url for url, task in running.items() if task.done()]:
                    overtaken = list(running)[: list(running).index(url)]
                    outcome = running.pop(url).result()
                    if isinstance(outcome, BadRequest):
                        raise outcome
                    if isinstance(outcome, DynamoError):
                        continue
                    if is_conclusive(outcome):
                        if not is_large(outcome):
                            self._start_probes(attempts, running, overtaken)
                        return outcome
                    if not overtaken:
                        return outcome
                    inconclusive.append(outcome)  # the original attempt may still do better
        finally:
            await _cancel_and_wait(list(running.values()))
        if inconclusive:
            return inconclusive[0]
        raise attempts.most_informative_failure()

    def _time_until_next_copy_s(
        self, attempts: RequestAttempts[_T], running: Collection[str]
    ) -> float | None:
        """0 to send the read to another endpoint now, None for never, or when to check again."""
        health = self.health
        flights = list(attempts.flights.values())
        if not running:
            return 0
        if len(running) >= _COPIES_MAX or not attempts.may_continue:
            return None
        if not flights:  # the attempt is still waiting for a ping
            return health.hedge_s
        left_s = health.reads.time_until_late_s(flights[-1])
        if left_s > 0:
            return max(left_s, health.tick_s / 4)
        if any(map(health.is_healthy, attempts.untried)) and health.take_hedge(flights):
            return 0
        return max(health.tick_s, -left_s / 2)

    def _start_probes(
        self,
        attempts: RequestAttempts[_T],
        running: dict[str, asyncio.Task[_T | DynamoError]],
        overtaken: Sequence[str],
    ) -> None:
        """Use a read that has just succeeded to find out when other endpoints recover.

        Overtaken attempts move from `running` to the background, and their endpoints are overdue
        until they finish. Demoted endpoints whose rest period has ended get a duplicate.
        """
        if self._is_closed:
            return
        for url in overtaken:
            if url in attempts.flights and url not in self._probes:
                attempts.flights[url].is_suspect = True
                self._watch_probe(url, running.pop(url), attempts)
        for url in self.health.demotions.take_due_probes():
            if url not in self._probes and not self._endpoints.has_failed(url):
                duplicate = replace(attempts, untried=[], flights={}, failures=[], excused=())
                self._watch_probe(url, asyncio.create_task(duplicate.send_to(url)), duplicate)

    def _watch_probe(
        self, url: str, probe: asyncio.Task[object], attempts: RequestAttempts[_T]
    ) -> None:
        def finish(_: object) -> None:
            del self._probes[url]
            has_failed = not probe.cancelled() and isinstance(probe.result(), DynamoError)
            if has_failed and url not in attempts.excused:
                self.health.demotions.demote(url)

        self._probes[url] = probe
        probe.add_done_callback(finish)


async def _cancel_and_wait(tasks: Sequence[asyncio.Task[object]]) -> None:
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks)
