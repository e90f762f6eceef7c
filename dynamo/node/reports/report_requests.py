"""Asks all members for a report by its name, and answers such questions.

Reports travel as JSON, so a newer node can add a field or a report without a new protocol.
"""

import json
from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeVar

import msgspec

from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import encode_report
from dynamo.errors import BadRequest, DynamoError, Overloaded
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.reports import AskReport, ReportReply

_T = TypeVar("_T")

ANSWER_S_MAX: Final = 1.0
"""A node that takes longer is reported as silent, so that it cannot delay the report."""

REPORT_BYTES_MAX: Final = 4 * 2**20
INQUIRIES_MAX: Final = 32

_TIMES_KEPT: Final = 3
_TIMES_S: Final = 10.0


class ReportCollector(Part):
    """Requests reports from all members, and answers their requests for this node's reports.

    Attributes:
        offers: by name, the functions that make this node's reports. They get the encoded key that
            is asked about, if any.
        deferred_offers: by name, the handlers of reports that cannot be made immediately.
    """

    def __init__(self, view: ClusterView, send: Send, clock_s: Callable[[], float]) -> None:
        self.offers: dict[str, Callable[[bytes], object]] = {}
        self.deferred_offers: dict[str, Callable[[IncomingCall], None]] = {}
        self._view = view
        self._send = send
        self._clock_s = clock_s
        self._under_way = 0
        self._times_s: dict[NodeId, deque[tuple[float, float]]] = {}

    def handlers(self) -> Handlers:
        return {AskReport: self._handle}

    def _handle(self, request: AskReport, call: IncomingCall) -> None:
        if handler := self.deferred_offers.get(request.name):
            handler(call)
        else:
            call.respond(self._answer(request))

    def _answer(self, request: AskReport) -> ReportReply:
        make = self.offers.get(request.name)
        if make is None:
            raise BadRequest(f"unknown report {request.name!r:.40}")
        body = encode_report(make(request.key))
        if len(body) > REPORT_BYTES_MAX:
            raise Overloaded(
                f"report is too large: {len(body)} bytes, the limit is {REPORT_BYTES_MAX}"
            )
        return ReportReply(body)

    async def collect_reports(
        self, name: str, shape: type[_T], key: bytes = b"", timeout_s: float = ANSWER_S_MAX
    ) -> dict[NodeId, _T | None]:
        """Ask all members for the report `name`, and return their reports by node.

        A node has None if it did not answer in time, or its report does not decode as `shape`.

        Raises:
            Overloaded: too many reports are being collected already.
        """
        if self._under_way >= INQUIRIES_MAX:
            raise Overloaded(
                f"too many reports are being collected concurrently (limit: {INQUIRIES_MAX})"
            )
        view = self._view
        members = sorted({view.me, *view.peers()})
        requests = {node: AskReport(name, key) for node in members if node in view.reachable}
        # Record response times only with the full timeout; a shorter one would understate them.
        send = self._send_timed if timeout_s >= ANSWER_S_MAX else self._send
        self._under_way += 1
        try:
            replies = await call_all(send, requests, timeout_s)
        finally:
            self._under_way -= 1
        return {node: _decode_report(replies.get(node), shape) for node in members}

    async def report_of(
        self, node: NodeId, name: str, shape: type[_T], timeout_s: float
    ) -> _T | None:
        """One node's report `name`; None if it does not provide the report in time."""
        replies = await call_all(self._send, {node: AskReport(name, b"")}, timeout_s)
        return _decode_report(replies.get(node), shape)

    def _send_timed(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        sent_s = self._clock_s()

        def answered(node: NodeId, reply: Reply | DynamoError) -> None:
            times_s = self._times_s.setdefault(node, deque(maxlen=_TIMES_KEPT))
            times_s.append((sent_s, self._clock_s()))
            on_reply(node, reply)

        self._send(node, request, timeout_s, answered, lane)

    def best_response_time_ms(self, node: NodeId) -> float | None:
        """The shortest of a node's recent response times, so that one pause does not count."""
        since_s = self._clock_s() - _TIMES_S
        took_s = [end_s - at_s for at_s, end_s in self._times_s.get(node, ()) if end_s > since_s]
        return round(1000 * min(took_s), 1) if took_s else None


def _decode_report(reply: Reply | DynamoError | None, shape: type[_T]) -> _T | None:
    if not isinstance(reply, ReportReply) or len(reply.body) > REPORT_BYTES_MAX:
        return None
    try:
        return msgspec.convert(json.loads(reply.body, parse_constant=lambda _: None), shape)
    except (ValueError, RecursionError, msgspec.ValidationError):
        return None
