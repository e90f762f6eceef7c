"""Logs slow and failed requests with their traces, and requests with an id on all their replicas.

An id does not travel with the reads and writes of its request, which share messages with others.
When the request has ended, its node tells the nodes of the key, and each logs the version that it
holds. So an id changes neither the path of a request nor its latency, and a proxy may give one to
all requests.

Keys are logged as their hash, because many are secrets, such as the ids of sessions.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.cluster.ring import hash_of
from dynamo.core.ids import Key, decode_key, encode_key
from dynamo.core.receipts import encode_receipt, version_tag
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import BadRequest, DynamoError
from dynamo.node.calls import DONE, Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.observers import SlowOrFailedRequest
from dynamo.rpc.messages.replicas import ReplicaGet
from dynamo.rpc.messages.reports import REQUEST_ID_CHARS_MAX, LogClientRequestId

log = logging.getLogger(__name__)

IDS_PER_S_MAX: Final = 20
"""How many requests with an id are logged per second.

Slow and failed requests are logged beyond that, as far as `RequestObservers` allows.
"""

ANONYMOUS_PER_S_MAX: Final = 1
"""The most slow requests without a request id logged per second; the same for failed ones."""

_TELL_S_MAX: Final = 2.0

_T = TypeVar("_T")


@dataclass(slots=True)
class _RunningRequest:
    request_id: str
    is_notable: bool = False


class RequestLog(Part):
    """Writes the lines about single requests into this node's log."""

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send, replica: Replica) -> None:
        self._view = view
        self._replica = replica
        self._send = send
        self._clock_s = ctx.clock_s
        self._stopwatch_s = ctx.stopwatch_s
        # The running requests, keyed by task. A context variable would be inherited by the jobs and
        # timers that a request starts, and give them its request id.
        self._running: dict[object, _RunningRequest] = {}
        self._second = 0
        self._lines: dict[str, int] = {}
        self._skipped_count = 0

    def handlers(self) -> Handlers:
        return {LogClientRequestId: self._log_replica}

    def metrics(self) -> Sequence[Metric]:
        meaning = (
            "slow requests, failed requests and requests with an ID that were not logged because of"
            " the per-second limit"
        )
        return (CounterMetric("request_logs_skipped", meaning, lambda: self._skipped_count),)

    async def run_with_request_id(
        self, request_id: str, method: str, key: Key, request: Callable[[], Awaitable[_T]]
    ) -> _T:
        """Make a request that has an id, and log it here and on the nodes of its key."""
        request_id = request_id[:REQUEST_ID_CHARS_MAX].encode(errors="replace").decode()
        task = asyncio.current_task()
        began_s = self._stopwatch_s()
        outcome = {}
        running = self._running[task] = _RunningRequest(request_id)
        try:
            return await request()
        except DynamoError as error:
            outcome = _failure_fields(error)
            raise
        finally:
            del self._running[task]
            if running.is_notable or self._is_within_rate("request with an id", IDS_PER_S_MAX):
                took_ms = round(1000 * (self._stopwatch_s() - began_s), 3)
                fields = {"request_id": request_id, "method": method, **_key_fields(key)}
                log.info("request", extra={**fields, "took_ms": took_ms, **outcome})
                self._tell_replicas(request_id, key)

    def log_slow_or_failed(self, request: SlowOrFailedRequest) -> None:
        """Log a slow or failed read or write."""
        message = "slow request" if request.error is None else "failed request"
        fields: dict[str, object] = {}
        if running := self._running.get(request.owner):
            running.is_notable = True
            fields["request_id"] = running.request_id
        elif not self._is_within_rate(message, ANONYMOUS_PER_S_MAX):
            return
        fields |= {"kind": request.kind, **_key_fields(request.key)}
        fields["took_ms"] = round(1000 * request.duration_s, 3)
        fields["size_bytes"] = request.size_bytes
        if request.client is not None:
            client_kind, client_name = request.client
            fields[client_kind] = client_name
        if request.error is not None:
            fields |= _failure_fields(request.error)
        log.info(message, extra={**fields, "receipt": encode_receipt(request.receipt)})

    def _is_within_rate(self, message: str, per_s_max: int) -> bool:
        if (second := int(self._clock_s())) != self._second:
            self._second = second
            self._lines = {}
        lines = self._lines[message] = self._lines.get(message, 0) + 1
        if lines > per_s_max:
            self._skipped_count += 1
        return lines <= per_s_max

    def _tell_replicas(self, request_id: str, key: Key) -> None:
        for node, stands_in_for in self._slots(key):
            encoded = self._view.generations.encode_key(key)
            message = LogClientRequestId(request_id, encoded, stands_in_for or "")
            self._send(node, message, _TELL_S_MAX, lambda _node, _reply: None)

    def _slots(self, key: Key) -> Sequence[Slot]:
        properties = self._view.properties.properties_of((key.bucket_type, key.bucket))
        if properties is None or not _encoded_key(key):
            return ()
        sloppy = properties.read_quorum().sloppy
        encoded = self._view.generations.encode_key(key)
        return self._view.route(encoded, properties.n_val, sloppy=sloppy).slots

    def _log_replica(self, request: LogClientRequestId, incoming: IncomingCall) -> None:
        fields = {"request_id": request.request_id, "via": incoming.node}
        fields |= _key_fields(decode_key(request.key))
        if request.stands_in_for:
            fields["stands_in_for"] = request.stands_in_for
        get = ReplicaGet(request.key, request.stands_in_for, version_only=True)
        try:
            fields["version"] = version_tag(self._replica.get(get).data) or "none"
        except DynamoError as error:
            fields["error"] = str(error)
        log.info("replica state after request", extra=fields)
        incoming.respond(DONE)


def _encoded_key(key: Key) -> bytes:
    """The encoded key; empty if the key is invalid or has yet to be generated."""
    try:
        return encode_key(key)
    except BadRequest:
        return b""


def _key_fields(key: Key) -> dict[str, str]:
    if not (encoded := _encoded_key(key)):
        return {}
    bucket = b"/".join(key[:2]).decode(errors="replace")
    return {"bucket": bucket, "key_hash": f"{hash_of(encoded):016x}"}


def _failure_fields(error: DynamoError) -> dict[str, object]:
    return {"error": str(error), "definite": error.definite}
