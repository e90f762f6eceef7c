"""Applies admission control to HTTP requests: their workloads, rejections and waits."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.api.api import Api
from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.workloads import (
    BUCKET_WIDE,
    LARGE,
    MULTI_KEY,
    OPERATOR,
    SEAT_BYTES,
    SMALL,
    WorkloadName,
    describe_workload,
)
from dynamo.core.ids import Key
from dynamo.core.sizes import SEPARATE_WORKLOAD_BYTES_MIN
from dynamo.core.support.error_codes import ErrorCode
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import BadRequest
from dynamo.http.failures import WRITING, with_retry_headers
from dynamo.http.parameters import parse_parameters
from dynamo.http.paths import is_data_path, split_query
from dynamo.http.reply import HttpReply, coded_reply
from dynamo.http.request import HttpRequest
from dynamo.http.router import Router

_OPERATORS: Final[WorkloadName] = (OPERATOR, b"", b"", "")
_UNKNOWN_DATA_PATHS: Final[WorkloadName] = (BUCKET_WIDE, b"", b"", "")


class HttpAdmission:
    """Admits or rejects the requests of one HTTP server.

    Attributes:
        rejected_count: the requests that were rejected.
    """

    def __init__(self, api: Api, router: Router) -> None:
        self._api = api
        self._router = router
        self._limits = api.admission
        self._scheduler = api.gate.scheduler
        self._objects = api.objects
        self._sizes = api.objects.sizes
        self._requests = 0
        self._rejected_reads = 0
        self.rejected_count = 0

    def metrics(self) -> tuple[Metric, ...]:
        """The counts of requests in flight and of rejections."""
        return (
            Gauge(
                "http_requests_in_flight",
                "HTTP requests currently in flight",
                lambda: self._limits.in_flight,
            ),
            Gauge(
                "http_requests_in_flight_limit",
                "limit on HTTP requests in flight, above which requests are rejected",
                lambda: self._limits.limit,
            ),
            CounterMetric(
                "http_requests", "HTTP requests received from clients", lambda: self._requests
            ),
            CounterMetric(
                "http_shed",
                "HTTP requests rejected because too many were in flight",
                lambda: self.rejected_count,
            ),
            CounterMetric(
                "node_get_fsm_rejected",
                "reads rejected because of overload",
                lambda: self._rejected_reads,
            ),
            CounterMetric(
                "node_put_fsm_rejected",
                "writes rejected because of overload",
                lambda: self.rejected_count - self._rejected_reads,
            ),
        )

    def admit_or_reply(self, request: HttpRequest, client: ClientSource) -> HttpReply | None:
        """Admit a request and return None, or return the reply that ends it at once.

        That reply answers a CORS preflight, or rejects the request for overload. An admitted
        request's ticket is in `client.ticket`, and must be finished.
        """
        method = request.method
        if method == "OPTIONS" and (
            reply := self._router.cors.preflight_reply(
                method, request.headers.get("Origin"), request.raw_path
            )
        ):
            self._requests += 1
            return reply
        path = request.raw_path
        if "?" in path or "#" in path:
            path, request.query = split_query(path)
        found = request.resolved = self._router.paths.resolve(path)
        route = found[0].get(method) if found else None
        seats = 0
        if found is None or route is None or route.kind is OPERATOR:
            name = _UNKNOWN_DATA_PATHS if is_data_path(path) else _OPERATORS
        else:
            target = found[1]
            kind = route.kind
            if kind is SMALL:
                size_bytes = request.content_length or 0
                if route.takes_body and not request.content.is_whole:
                    # A slow client must not hold seats, so they are taken after the upload.
                    request.on_body = partial(self._wait_after_upload, client)
                    size_bytes = size_bytes or SEPARATE_WORKLOAD_BYTES_MIN
                else:
                    if not route.takes_body and (self._sizes.stored.exist or self._sizes.seen):
                        key = Key(target.bucket_type, target.bucket, target.key)
                        size_bytes = self._objects.expected_size_bytes(key)
                    seats = 1 + size_bytes // SEAT_BYTES
                if size_bytes >= SEPARATE_WORKLOAD_BYTES_MIN:
                    kind = LARGE
            elif kind is MULTI_KEY:
                request.on_body = partial(self._limit_key_delays, client)
            user = "" if client.credentials is None else client.verified_user()
            name = (kind, target.bucket_type, target.bucket, user)
        if self._limits.in_flight >= self._limits.limit and self._scheduler.must_reject(name):
            name = self._scheduler.tracked_name(name)
            self.count_rejection(method, name)
            return self.rejection_reply(method, name)
        self._requests += 1
        client.ticket = self._scheduler.admit(name, seats, route is not None and route.writes)
        return None

    def time_left_s(self, request: HttpRequest) -> float:
        """The time until a request's timeout or deadline. Its handler reports invalid ones."""
        left_s = self._api.config.request_timeout_s
        if request.query:
            with suppress(BadRequest):
                if (timeout_ms := parse_parameters(request.query).timeout_ms) is not None:
                    left_s = timeout_ms / 1000
        if request.deadline_text is not None:
            with suppress(ValueError, OverflowError):
                left_s = min(left_s, (int(request.deadline_text) - self._api.cluster_ms()) / 1000)
        return left_s

    async def _wait_after_upload(
        self, client: ClientSource, request: HttpRequest, size_bytes: int, until_s: float
    ) -> None:
        ticket = client.ticket
        assert ticket is not None
        ticket.seats = 1 + size_bytes // SEAT_BYTES
        self._scheduler.request_seats(ticket)
        if not ticket.may_start:
            left_s = min(until_s - asyncio.get_running_loop().time(), self.time_left_s(request))
            request.waited_s = await self._api.gate.wait_for_seats(ticket, client, left_s)

    async def _limit_key_delays(
        self, client: ClientSource, request: HttpRequest, size_bytes: int, _until_s: float
    ) -> None:
        assert client.ticket is not None
        client.ticket.size_bytes = size_bytes
        client.ticket.due_s = asyncio.get_running_loop().time() + self.time_left_s(request) / 2

    def count_request(self) -> None:
        """Count a request that is answered without being admitted or rejected here."""
        self._requests += 1

    def count_rejection(self, method: str, name: WorkloadName) -> None:
        """Count a request that is rejected for overload."""
        self._requests += 1
        self.rejected_count += 1
        if method not in WRITING:
            self._rejected_reads += 1
        self._api.gate.record_rejection(name)

    def rejection_reply(self, method: str, name: WorkloadName) -> HttpReply:
        """The response to a request that is rejected for overload."""
        if self._limits.is_at_fixed_limit:
            cause = f"too many requests in flight (limit: {self._limits.in_flight_max})"
        else:
            queue_s_max = self._api.config.queue_s_max
            cause = f"node is overloaded: the request would be queued for over {queue_s_max:g} s"
        text = f"{cause}; send fewer {describe_workload(name)}\n"
        return with_retry_headers(method, coded_reply(ErrorCode.OVERLOADED, text), None)
