"""Turns the writes that peers forward to this node (`forwarder.py`) into key requests."""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Final

from dynamo.core.ids import decode_key
from dynamo.core.quorums.quorum import N_MAX, WriteQuorum
from dynamo.core.receipts import encode_receipt
from dynamo.errors import (
    BallotTooLow,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
)
from dynamo.node.context import NodeContext
from dynamo.node.freezes import DroppedAfterFreeze
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.writes.steps import AnyWriteSteps
from dynamo.node.requests.writes.writer import Writer
from dynamo.rpc.messages.replicas import ForwardUpdate, ForwardWrite, WriteDone

IN_FLIGHT_MAX: Final = 10_000


class ForwardedWriteHandler(Part):
    """Coordinates the writes that peers forward to this node.

    Attributes:
        in_flight: the writes that have not been answered yet.
    """

    def __init__(
        self,
        ctx: NodeContext,
        stragglers: StragglerDetector,
        writer: Writer,
        kinds: Sequence[AnyWriteSteps],
        is_serving: Callable[[], bool],
    ) -> None:
        self._ctx = ctx
        self._stragglers = stragglers
        self._writer = writer
        self._kinds = kinds
        self._is_serving = is_serving
        self.in_flight = 0

    def handlers(self) -> Handlers:
        return {steps.message_type: partial(self._begin, steps) for steps in self._kinds}

    def _begin(self, steps: AnyWriteSteps, message: ForwardWrite, incoming: IncomingCall) -> None:
        if not self._is_serving():
            raise NotReady(f"{self._ctx.me} has not joined the cluster yet")
        if self.in_flight >= IN_FLIGHT_MAX:
            raise Overloaded(f"too many forwarded writes are in progress (limit: {self.in_flight})")
        try:
            self._ctx.freezes.require_fresh(incoming.sent_s)
        except DroppedAfterFreeze as error:
            raise _error_for_sender(steps, error) from None
        numbers = message.quorum
        if len(numbers) not in (6, 7) or not 0 < numbers[0] <= N_MAX:
            raise ProtocolError(f"{numbers!r:.80} is not a valid write quorum")
        quorum = _write(*numbers)
        if quorum.preferred_acks:  # another primary may reach more disks, so let the sender try it
            self._writer.check_reaches_preferred_acks(message.key, quorum)
        request = steps.from_message(message, decode_key(message.key), quorum, incoming)
        request.trace = Trace(self._ctx.stopwatch_s, self._stragglers) if message.trace else None
        request.counts_in_metrics = False
        if message.waited_ms > 0:
            request.first_step_began_s = self._ctx.stopwatch_s() - message.waited_ms / 1000
        respond = self._respond if request.trace is None else self._respond_with_receipt
        request.begin(partial(respond, steps, incoming))
        self.in_flight += 1

    def _respond_with_receipt(
        self, steps: AnyWriteSteps, incoming: IncomingCall, request: AnyKeyRequest
    ) -> None:
        """Respond once the slower replicas have added their replies to the trace.

        The wait takes at most half of the remaining time. If the forwarding peer timed out, it
        would report an unknown outcome for a write that was stored.
        """

        async def respond(trace: Trace) -> None:
            try:
                await trace.wait_for_all_answers((self._ctx.loop.time() + request.deadline_s) / 2)
            finally:
                self._respond(steps, incoming, request)

        assert request.trace is not None
        try:
            self._ctx.tasks.spawn(respond(request.trace), "complete a request trace")
        except Overloaded:
            self._respond(steps, incoming, request)

    def _respond(
        self, steps: AnyWriteSteps, incoming: IncomingCall, request: AnyKeyRequest
    ) -> None:
        self.in_flight -= 1
        try:
            reply: WriteDone = request.result()
            if request.trace is not None:
                reply.receipt = encode_receipt(request.trace.receipt())
            incoming.respond(reply)
        except DynamoError as error:
            failure = _error_for_sender(steps, error)
            if request.trace is not None:
                request.trace.attach_to(failure)
            incoming.respond(
                failure.with_traceback(None)
            )  # the traceback would keep the value alive
        except Exception:
            incoming.respond(OutcomeUnknown(f"{self._ctx.me} failed to coordinate the write"))
            raise


def _error_for_sender(steps: AnyWriteSteps, error: DynamoError) -> DynamoError:
    """The reply to a failed write. A sender that still waits for a dropped write repeats it.

    After `NotReady` it tries the next primary, which suits a put. An update should keep its
    coordinator, so it gets `BallotTooLow`, after which the sender starts from the beginning.
    """
    if isinstance(error, DroppedAfterFreeze) and steps.message_type is ForwardUpdate:
        return BallotTooLow(str(error))
    return error


@lru_cache(maxsize=64)
def _write(
    n: int, w: int, pw: int, dw: int, node_confirms: int, sloppy: int, preferred_acks: int = 0
) -> WriteQuorum:
    return WriteQuorum(
        n=n,
        w=w,
        pw=pw,
        dw=dw,
        node_confirms=node_confirms,
        sloppy=bool(sloppy),
        preferred_acks=preferred_acks,
    )
