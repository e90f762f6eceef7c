"""Turns the writes that peers forward to this node (`forwarder.py`) into key requests."""

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from dynamo.core.codec import decode_context, decode_value
from dynamo.core.datatypes.operations import Update
from dynamo.core.datatypes.versions import pack, unpacker
from dynamo.core.ids import decode_key
from dynamo.core.quorum import N_MAX, Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.receipts import encode_receipt
from dynamo.errors import DynamoError, NotReady, OutcomeUnknown, Overloaded, ProtocolError
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.updates.updater import quorums_for
from dynamo.node.requests.writes.version_generator import Store
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate, PutDone, UpdateDone

AT_WORK_MAX: Final = 10_000

_unpack_update = unpacker(Update, "an update")


class ForwardedWrites(Part):
    """Coordinates the writes that peers forward to this node.

    Attributes:
        at_work: the writes that have not been answered yet.
    """

    def __init__(
        self,
        ctx: NodeContext,
        begins: Callable[[AnyKeyRequest], None],
        is_serving: Callable[[], bool],
    ) -> None:
        self._ctx = ctx
        self._begins = begins
        self._is_serving = is_serving
        self.at_work = 0

    def handlers(self) -> Handlers:
        return {ForwardPut: self._begin, ForwardUpdate: self._begin}

    def _begin(self, message: ForwardPut | ForwardUpdate, asked: IncomingCall) -> None:
        if not self._is_serving():
            raise NotReady(f"{self._ctx.me} has not joined yet")
        if self.at_work >= AT_WORK_MAX:
            raise Overloaded(f"{self.at_work} forwarded writes are under way, which is the most")
        numbers, encoded = message.quorum, message.key
        if len(numbers) != 6 or not 0 < numbers[0] <= N_MAX:
            raise ProtocolError(f"{numbers!r:.80} is not a valid write quorum")
        trace = Trace(self._ctx.stopwatch_s) if message.trace else None
        request = KeyRequest(
            self._begins, self._reply, decode_key(encoded), encoded, asked.deadline_s, trace
        )
        request.write = _write(*numbers)
        request.forwarded, request.is_counted = (asked.node, message), False
        if isinstance(message, ForwardPut):
            decode_value(message.value)
            context = decode_context(message.context) if message.context else {}
            request.change = Store(encoded, message.value, context, _conflicts(message.policy))
            request.return_state = message.return_state
        else:
            request.change = update = _unpack_update(message.update)
            request.known = decode_context(message.known) if message.known else None
            read = _read(request.write.n, message.r, message.pr, request.write.sloppy)
            request.read, request.write = quorums_for(update, read, request.write)
            request.mode = self._ctx.modes.of(request.key, update, request.read, request.write)
            request.needs_first_primary = request.mode.needs_term
        request.begin(partial(self._respond, asked))
        self.at_work += 1

    def _reply(self, request: AnyKeyRequest) -> PutDone | UpdateDone:
        receipt = "" if request.trace is None else encode_receipt(request.trace.receipt())
        if not isinstance(request.change, Store):
            return UpdateDone(request.acks, pack(request.results), request.clock, receipt)
        is_sent = (
            request.return_state
            and len(request.attempt.written) <= self._ctx.config.siblings_bytes_max
        )
        return PutDone(request.acks, request.attempt.written if is_sent else b"", receipt)

    def _respond(self, asked: IncomingCall, request: AnyKeyRequest) -> None:
        self.at_work -= 1
        try:
            asked.respond(request.result())
        except DynamoError as error:
            if request.trace is not None:
                request.trace.attach_to(error)
            asked.respond(error.with_traceback(None))  # breaks a cycle that holds the value
        except Exception:
            asked.respond(OutcomeUnknown(f"{self._ctx.me} failed to coordinate the write"))
            raise


@lru_cache(maxsize=64)
def _write(n: int, w: int, pw: int, dw: int, node_confirms: int, sloppy: int) -> WriteQuorum:
    return WriteQuorum(n=n, w=w, pw=pw, dw=dw, node_confirms=node_confirms, sloppy=bool(sloppy))


@lru_cache(maxsize=64)
def _read(n: int, r: int, pr: int, sloppy: bool) -> ReadQuorum:
    return ReadQuorum(n=n, r=r, pr=pr, sloppy=sloppy)


def _conflicts(number: int) -> Conflicts:
    try:
        return Conflicts(number)
    except ValueError as error:
        raise ProtocolError(f"{number} is not a conflict policy") from error
