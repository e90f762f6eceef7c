"""What happens to every request: admission, handler, errors, limits.

A connection reads a `HttpRequest`, calls `admit_or_reply` and `call_handler`, awaits `await_reply`,
and sends what that returns. If the handler's work is a single key request, the connection starts it
without a task, and calls `render_finished_request` when it ends.
"""

import logging
from collections.abc import Awaitable, Sequence
from typing import Any

from dynamo.api.api import Api
from dynamo.api.keys import KeyRequest
from dynamo.api.readiness import FrontEnd
from dynamo.core.sizes import DIRECT_RESPONSE_BYTES_MAX, UNCHARGED_BYTES_MAX
from dynamo.core.support.deadline_headers import CLOCK_HEADER
from dynamo.core.support.error_codes import ErrorCode
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import (
    AttemptRejected,
    CodecError,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    Overloaded,
    QuorumError,
)
from dynamo.http.admission import HttpAdmission
from dynamo.http.deadlines import DeadlinePassed
from dynamo.http.epoch_header import EPOCH, known_epoch
from dynamo.http.failures import (
    WRITING,
    rejected_attempt_reply,
    reply_for_error,
    with_retry_headers,
    without_auth_challenge,
)
from dynamo.http.flow.compression import Compressor, compress_small_reply
from dynamo.http.flow.large_responses import LargeResponses
from dynamo.http.json_errors import format_error_for_path
from dynamo.http.negotiation import accepts_gzip
from dynamo.http.paths import is_data_path
from dynamo.http.pending import PendingReply
from dynamo.http.render import http_date
from dynamo.http.reply import HttpReply, StreamedReply, as_awaitable, text_reply
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.resources.retries import is_rejection_definite
from dynamo.http.router import Router

log = logging.getLogger(__name__)


class Dispatcher:
    """Answers requests to one node.

    Attributes:
        admission: how many requests may be in flight.
        gate: makes requests wait while their workload has no free seats.
        http_admission: classifies requests, and rejects those of overloaded workloads.
        freezes: identifies the writes that waited while this process was frozen.
        metrics: what the HTTP interface counts.
        cors: which answers the pages of other sites may read.
    """

    def __init__(self, api: Api, server_metrics: Sequence[Metric]) -> None:
        """Build the handlers of all resources.

        Args:
            api: answers the requests.
            server_metrics: what the server counts itself.
        """
        self.admission = api.admission
        self.gate = api.gate
        self.freezes = api.freezes
        self.new_client_source = api.new_client_source
        self.has_logins = api.logins.checks_anonymous
        self._api = api
        self._refused_count = 0
        self._failures = 0
        self._late_writes = 0
        self._router = Router(api)
        self.http_admission = HttpAdmission(api, self._router)
        self.admit_or_reply = self.http_admission.admit_or_reply
        self.call_handler = self._router.reply
        self.metrics: Sequence[Metric] = (*self._own_metrics(), *server_metrics)
        api.admin.statistics.add(self.metrics)
        self.cors = self._router.cors
        self._compressor = Compressor()
        self._large_responses = LargeResponses(api, self._compressor, self._router.reply)
        self._date_s = -1
        self._date_lines = ""

    def _own_metrics(self) -> tuple[Metric, ...]:
        return (
            *self.http_admission.metrics(),
            CounterMetric(
                "http_refused",
                "HTTP requests rejected because the node was overloaded or not ready",
                lambda: self._refused_count + self.http_admission.rejected_count,
            ),
            CounterMetric(
                "writes_rejected_after_deadline",
                "client writes rejected because their deadline had passed",
                lambda: self._late_writes,
            ),
            CounterMetric(
                "http_failures",
                "HTTP requests that failed with an internal error",
                lambda: self._failures,
            ),
            Gauge(
                "http_large_answers_bytes",
                "bytes of large responses that clients have not read yet",
                lambda: self._api.memory.buffers.output_bytes,
            ),
        )

    def stop(self) -> None:
        """End the threads that compress. No request may be in flight any more."""
        self._compressor.close()

    # -- answers ---------------------------------------------------------------------------------

    def render_finished_request(
        self, request: HttpRequest, ended: PendingReply, key_request: KeyRequest[Any]
    ) -> HttpReply | Awaitable[HttpReply]:
        """Render the result of a finished single-key read or write.

        Returns a small reply directly; otherwise an awaitable that must be passed to `await_reply`.
        """
        if key_request.size_bytes > DIRECT_RESPONSE_BYTES_MAX or key_request.return_state:
            return ended
        try:
            reply = ended.render(key_request.result())
        except Exception as error:
            reply = self.failure_reply(request, error)
        if len(reply.body) > DIRECT_RESPONSE_BYTES_MAX:
            return as_awaitable(reply)
        if reply.status >= 400:
            reply = self._finish_error(request, reply)
        if reply.body and request.derived[_takes_gzip]:
            return compress_small_reply(reply)
        return reply

    def _finish_error(self, request: HttpRequest, reply: HttpReply) -> HttpReply:
        if reply.status >= 500:
            self._count_server_error(request, reply)
        return format_error_for_path(reply, request.method, request.raw_path)

    def _count_server_error(self, request: HttpRequest, reply: HttpReply) -> None:
        """Count a 5xx response, unless it answers a health check or an unsupported request."""
        if request.deadline is not None and request.deadline.has_wrong_unit:
            return  # the client's mistake
        if reply.status != ErrorCode.NOT_IMPLEMENTED.status and not _is_poll(request, reply):
            self._api.count_server_error()

    def failure_reply(self, request: HttpRequest, error: Exception) -> HttpReply:
        """The answer to a request whose handler has raised `error`."""
        if isinstance(error, QuorumError):
            request.has_missed_quorum = True
            self._router.explain(request, error)
        elif isinstance(error, DeadlineExceeded):
            self._router.explain_timeout(request, error)
        if isinstance(error, AttemptRejected):
            definite = is_rejection_definite(self._api, request)
            reply = rejected_attempt_reply(error, self._api.cluster_ms(), definite=definite)
        else:
            reply = self.error_reply(error, request.method)
        error.__traceback__ = None  # the traceback keeps the value and the error's future alive
        is_script = reply.status == 401 and request.headers.get("X-Requested-With")
        return without_auth_challenge(reply) if is_script else reply

    async def await_reply(
        self, request: HttpRequest, handled: Awaitable[HttpReply | StreamedReply]
    ) -> HttpReply | StreamedReply:
        """Await the result of `call_handler`, and return the reply to send."""
        takes_gzip = request.derived[_takes_gzip]
        try:
            reply = await handled
            del handled  # the finished request may still reference a large value
            if (
                type(reply) is HttpReply
                and len(reply.body) > UNCHARGED_BYTES_MAX
                and request.method != "HEAD"
            ):
                preparing = self._large_responses.prepare(request, reply, takes_gzip)
                del reply  # the body must be freed if the response has to wait for memory
                reply = await preparing
                takes_gzip = False
        except Exception as error:
            reply = self.failure_reply(request, error)
        if type(reply) is HttpReply and reply.status >= 400:
            reply = self._finish_error(request, reply)
        if takes_gzip:
            reply = await self._compressor.compress_reply(reply, is_head=request.method == "HEAD")
        return reply

    def counted_error_reply(self, error: Exception, method: str) -> HttpReply:
        """Like `error_reply`, for an error outside a handler. A 5xx counts as a server error."""
        reply = self.error_reply(error, method)
        if reply.status >= 500:
            self._api.count_server_error()
        return reply

    def error_reply(self, error: Exception, method: str) -> HttpReply:
        """The answer to a request that ended with `error`, which is counted and logged."""
        if not isinstance(error, DynamoError):
            log.error(
                "unexpected exception in HTTP handler", exc_info=error, extra={"method": method}
            )
            self._failures += 1
            return with_retry_headers(method, text_reply(500, "internal error\n"), None)
        reply = reply_for_error(error, method)
        if isinstance(error, NotReady | Overloaded):
            self._refused_count += 1
        elif isinstance(error, DeadlinePassed):
            self._late_writes += 1
        elif isinstance(error, CodecError):
            log.error("could not decode stored data", extra={"reason": str(error)})
        elif reply.status == 500:
            log.error(
                "HTTP request failed with an internal error",
                exc_info=error,
                extra={"method": method},
            )
            self._failures += 1
        return reply

    def is_failing_health_check(self) -> bool:
        """Whether load balancers have been told to send HTTP clients elsewhere."""
        return self._api.readiness.is_failing_check(FrontEnd.HTTP)

    @property
    def epoch(self) -> int:
        """The epoch of the node's placement."""
        return self._api.epoch

    def common_header_lines(self, request: HttpRequest | None) -> str:
        """The header lines of every answer. `request` is None if it could not be read."""
        now_s = self._api.wall_ms() // 1000
        if now_s != self._date_s:
            self._date_s = now_s
            self._date_lines = f"Date: {http_date(now_s * 1000)}\r\nServer: dynamo\r\n"
        if request is None:
            return self._date_lines
        lines = self._date_lines + request.cache_line
        known = request.derived[known_epoch]
        if self.cors.origins:
            lines += self.cors.header_lines(request.headers.get("Origin", ""), request.raw_path)
        if request.deadline_text is not None:
            lines += f"{CLOCK_HEADER}: {self._api.cluster_ms()}\r\n"
        if request.warnings:
            lines += f"X-Dynamo-Warning: {'; '.join(request.warnings)}\r\n"
        if (
            known is not None
            and known < self.epoch
            and self._router.accepts_parameter(request, EPOCH)
        ):
            lines += f"{EPOCH}: {self.epoch}\r\n"
        return lines

    def reject_stale_write(self, method: str) -> HttpReply:
        """Count a write that waited during a freeze, and return its response."""
        self.http_admission.count_request()
        return self.counted_error_reply(self.freezes.reject_write(), method)


def _is_poll(request: HttpRequest, reply: HttpReply) -> bool:
    """Whether a 503 only tells a health check, or a command that waits, to ask again."""
    if reply.status != 503 or is_data_path(request.raw_path):
        return False
    path = request.raw_path.partition("?")[0].rstrip("/")
    is_early_read = request.method not in WRITING and reply.code == ErrorCode.NOT_READY
    return is_early_read or path.endswith(("/ping", "/ready", "/wait"))


def _takes_gzip(headers: Headers) -> bool:
    return accepts_gzip(headers.get("Accept-Encoding"))
