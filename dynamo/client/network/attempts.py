"""The attempts of one request: which endpoints remain, and what each outcome says about them."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Generic, TypeVar, cast

from dynamo.client.answers import GATEWAY_STATUSES, HttpAnswer, has_reached_primary, was_carried_out
from dynamo.client.errors import Lost, NoAnswer, RejectedAfterFreeze, Unavailable, Unreachable
from dynamo.client.network.endpoint_log import describe_failure
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.health import EndpointHealth
from dynamo.client.network.latencies import PARTITION_LATE_S_MIN, Flight
from dynamo.client.network.pings import Pinger, patience_within
from dynamo.client.requests import SMALL_BYTES_MAX, ClientRequest, EndpointAttempt
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, OutOfSpace, QuorumError

_FREEZE_PAUSE_S = 0.05
"""How much longer a write pauses each time that the same endpoint rejects it after a freeze."""

_T = TypeVar("_T")


@dataclass(slots=True, kw_only=True)
class RequestAttempts(Generic[_T]):
    """Sends one request to individual endpoints, and collects the outcomes.

    Attributes:
        ask: performs one attempt.
        untried: the remaining endpoints, in order of preference.
        is_timed: whether response times are recorded.
        flights: the timed attempts in flight by endpoint, oldest first.
        failures: the endpoint and the error of each failed attempt, oldest first.
        excused: the endpoints that promptly reported a missed quorum. That is a fact about the key,
            and demoting them would move all other keys to the other side of a partition.
        has_response: whether any node has responded, even with an error.
        redialled: the endpoint that gets a second attempt, on a new connection.
    """

    request: ClientRequest
    deadline_s: float
    ask: Callable[[EndpointAttempt], Coroutine[None, None, _T]]
    untried: list[str]
    is_timed: bool
    endpoints: EndpointSelector
    health: EndpointHealth
    pinger: Pinger
    flights: dict[str, Flight] = field(default_factory=dict)
    failures: list[tuple[str, DynamoError]] = field(default_factory=list)
    excused: tuple[str, ...] = ()
    has_response: bool = False
    redialled: str | None = None

    @property
    def may_continue(self) -> bool:
        """Whether another endpoint remains, and sending the request there is safe and useful."""
        for _, error in self.failures:
            is_safe = error.definite or self.request.may_be_repeated
            if not is_safe or isinstance(error, OutOfSpace) or _now_s() >= self.deadline_s:
                return False
        return bool(self.untried)

    def take_endpoint(self) -> str:
        """Remove the best endpoint from `untried`, and return it."""
        url = self.health.best_of(self.untried)
        self.untried.remove(url)
        if self.failures:
            failed, error = self.failures[-1]
            message = "request to %s failed (%s); retrying at %s"
            reason = describe_failure(error)
            self.endpoints.log.record(logging.INFO, _now_s(), message, failed, reason, url)
        return url

    async def prefer_responsive_endpoints(self) -> None:
        """Before a write, wait briefly for a ping, and skip endpoints that are slow to respond."""
        if self.endpoints.all_answered_recently(self.untried, _now_s()):
            return
        urls = [self.health.best_of(self.untried), *self.untried]
        wait_s = min(self.health.hedge_s, patience_within(self.deadline_s - _now_s()))
        if not await self.pinger.is_alive(urls, wait_s):
            self.untried.sort(key=lambda url: not self.endpoints.answered_recently(url, _now_s()))

    async def send_to(self, url: str) -> _T | DynamoError:
        """Make one attempt, and return its response or its error."""
        started_s = _now_s()
        try:
            response = await self._send_if_alive(url)
        except asyncio.CancelledError:
            # If the application always gives up first, no attempt ever reveals a frozen node.
            if self.untried:
                self.pinger.ping_if_silent(url)
            raise
        except BadRequest as error:
            return error
        except DynamoError as error:
            has_failed = isinstance(error, Unreachable | Lost | DeadlineExceeded)
            self.endpoints.record_outcome(
                url, _now_s(), answered=not has_failed, reason=describe_failure(error)
            )
            self.has_response |= _is_from_node(error)
            self.failures.append((url, error))
            is_refusal = type(error) is QuorumError and error.definite
            if is_refusal and _now_s() - started_s < PARTITION_LATE_S_MIN:
                self.excused += (url,)
            if not error.definite:
                self._demote(url)
                if self.request.retry is not None:
                    self.request.retry.record_unknown_outcome(error)
            self._plan_redial()
            is_rejected_write = error.definite and not self.request.is_read
            if is_rejected_write and isinstance(error, RejectedAfterFreeze):
                await self._plan_repeat(url)
            return error
        self.endpoints.record_outcome(url, _now_s(), answered=True)
        self.has_response = True
        # A definite error counts against an endpoint only now that another one has done better.
        for failed, _ in self.failures:
            if failed in self.excused:
                self.health.record_partition()
            elif failed != url:
                self._demote(failed)
        if isinstance(response, HttpAnswer) and any(not e.definite for _, e in self.failures):
            return cast("_T", replace(response, may_be_resent=True))
        return response

    def most_informative_failure(self) -> DynamoError:
        """The error to raise, with the other failures as its notes."""
        return _most_informative([error for _, error in self.failures])

    def _plan_redial(self) -> None:
        """If all endpoints have failed to respond, retry one of them, once.

        Choose one that has recovered, or else one whose connection broke. That may be a load
        balancer, which routes a new connection to another node.
        """
        if self.untried or self.redialled or self.has_response or not self.request.may_be_repeated:
            return
        broken = [url for url, e in self.failures if isinstance(e, Lost) or _is_gateway_error(e)]
        if candidates := self._recovered_endpoints() or broken:
            self.redialled = candidates[0]
            self.untried.append(self.redialled)

    async def _plan_repeat(self, url: str) -> None:
        """Try an endpoint that has just resumed from a freeze again, after all the others."""
        repeats = [failed for failed, _ in self.failures].count(url) - 1
        pause_s = repeats * _FREEZE_PAUSE_S
        if _now_s() + pause_s < self.deadline_s:
            self.untried.append(url)
            await asyncio.sleep(pause_s)

    def _recovered_endpoints(self) -> list[str]:
        """The endpoints that failed for this request, but have responded since."""
        return [url for url, _ in self.failures if not self.endpoints.has_failed(url)]

    def _demote(self, url: str) -> None:
        if self.request.encoded_key is not None:
            self.health.demotions.demote(url)

    async def _send_if_alive(self, url: str) -> _T:
        """Send the request, and give up early if the endpoint does not respond to pings."""
        urls = [url, *self.untried]
        left_s = self.deadline_s - _now_s()
        patience_s = patience_within(left_s)
        is_last_hope = not self.untried and not self.has_response
        if is_last_hope and not self.flights:
            return await self._send_to_last(self._new_attempt(url, left_s, left_s), patience_s)
        if self.request.retry is not None or not self.request.may_be_repeated:
            return await self._send_write(urls, patience_s)
        # Leave half of the time for other endpoints, since this one may respond to pings but hang
        # on requests.
        limit_s = left_s if is_last_hope else left_s / 2
        if not self.endpoints.has_failed(url) or await self.pinger.is_alive(urls, patience_s):
            watch = self.pinger.while_alive(
                urls, patience_s, lambda: self.has_response or not is_last_hope
            )
            with suppress(TimeoutError), watch:
                return await self._send(self._new_attempt(url, limit_s, limit_s))
        raise NoAnswer(f"no response from {url}", definite=self.request.is_read)

    async def _send_to_last(self, attempt: EndpointAttempt, patience_s: float) -> _T:
        """Wait for the last endpoint, unless it fails a ping and an earlier one has recovered.

        Healthy endpoints can miss a ping under load, which must not tie a read to a frozen node.
        """
        if not self.failures or self.redialled or not self.request.may_be_abandoned:
            return await self._send(attempt)

        def has_alternative() -> bool:
            self.pinger.ping_failed_endpoints()
            return bool(self._recovered_endpoints())

        watch = self.pinger.while_alive([attempt.url], patience_s, has_alternative)
        with suppress(TimeoutError), watch:
            return await self._send(attempt)
        raise NoAnswer(f"no response from {attempt.url}", definite=self.request.is_read)

    async def _send_write(self, urls: Sequence[str], patience_s: float) -> _T:
        """Send a write to `urls[0]`, unless it fails a ping before a connection is available.

        A write with an idempotency key can also be abandoned later, and leaves time for its retry.
        """
        url = urls[0]
        request = self.request
        if await self.pinger.is_alive(urls, patience_s):
            limit_s = self.deadline_s - _now_s()
            if request.retry is not None and self.untried and request.is_small:
                limit_s /= 2
            attempt = self._new_attempt(url, patience_s, limit_s)
            watch = self.pinger.while_alive(
                urls, patience_s, lambda: attempt.is_unsent or request.may_be_abandoned
            )
            with suppress(TimeoutError), watch:
                return await self._send(attempt)
            if not attempt.is_unsent:  # it may even have connected while it was being cancelled
                raise NoAnswer(f"no response from {url}", definite=False)
        raise Unreachable(f"{url} did not respond to a ping, so nothing was sent to it")

    def _new_attempt(self, url: str, dial_s: float, answer_s: float) -> EndpointAttempt:
        return EndpointAttempt(
            url=url, dial_s=dial_s, answer_s=answer_s, needs_new_connection=url == self.redialled
        )

    async def _send(self, attempt: EndpointAttempt) -> _T:
        if not self.is_timed:
            return await self.ask(attempt)
        url = attempt.url
        tracker = self.health.reads if self.request.is_read else self.health.writes
        is_probe = self.health.demotions.is_demoted(url)
        flight = self.flights[url] = tracker.begin(url, is_suspect=not self.request.is_read)
        attempt.on_headers = flight.mark_responding
        try:
            response = await self.ask(attempt)
        finally:
            tracker.end(self.flights.pop(url))
        if is_conclusive(response) and not is_large(response):
            self.health.record_response(tracker, flight, is_probe=is_probe)
        return response


def is_conclusive(response: object) -> bool:
    """Whether a response comes from a primary, rather than from stand-ins or a rejection."""
    return (
        isinstance(response, HttpAnswer)
        and was_carried_out(response)
        and has_reached_primary(response)
    )


def is_large(response: object) -> bool:
    """Whether the size of a response may explain its delay."""
    return isinstance(response, HttpAnswer) and len(response.body) > SMALL_BYTES_MAX


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _is_from_node(error: DynamoError) -> bool:
    """Whether a node sent this error, as opposed to a proxy, a network failure or a timeout."""
    return not isinstance(error, Unreachable | Lost | NoAnswer) and not _is_gateway_error(error)


def _is_gateway_error(error: DynamoError) -> bool:
    return isinstance(error, Unavailable) and error.status in GATEWAY_STATUSES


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
