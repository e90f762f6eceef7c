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
from dynamo.node.part import Asked, Handlers, Part
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.updates.updater import quorums_for
from dynamo.node.requests.writes.version_generator import Store
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate, PutDone, UpdateDone

AT_WORK_MAX: Final = 10_000

_unpack_update = unpacker(Update, "an update")


class ForwardedWrites(Part):
    """Coordinates the writes of peers.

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

    def _begin(self, request: ForwardPut | ForwardUpdate, asked: Asked) -> None:
        if not self._is_serving():
            raise NotReady(f"{self._ctx.me} has not joined yet")
        if self.at_work >= AT_WORK_MAX:
            raise Overloaded(f"{self.at_work} forwarded writes are under way, which is the most")
        numbers, encoded = request.quorum, request.key
        if len(numbers) != 6 or not 0 < numbers[0] <= N_MAX:
            raise ProtocolError(f"{numbers!r:.80} is not a valid write quorum")
        trace = Trace(self._ctx.stopwatch_s) if request.trace else None
        key_request = KeyRequest(
            self._begins, self._reply, decode_key(encoded), encoded, asked.deadline_s, trace
        )
        key_request.write, key_request.forwarded, key_request.is_counted = (
            _write(*numbers),
            (asked.node, request),
            False,
        )
        if isinstance(request, ForwardPut):
            decode_value(request.value)
            context = decode_context(request.context) if request.context else {}
            key_request.change = Store(encoded, request.value, context, _conflicts(request.policy))
            key_request.return_state = request.return_state
        else:
            key_request.change = update = _unpack_update(request.update)
            key_request.known = decode_context(request.known) if request.known else None
            read = _read(key_request.write.n, request.r, request.pr, key_request.write.sloppy)
            key_request.read, key_request.write = quorums_for(update, read, key_request.write)
            key_request.mode = self._ctx.modes.of(
                key_request.key, update, key_request.read, key_request.write
            )
            key_request.is_ordered = key_request.mode.needs_term
        key_request.begin(partial(self._respond, asked))
        self.at_work += 1

    def _reply(self, key_request: AnyKeyRequest) -> PutDone | UpdateDone:
        receipt = "" if key_request.trace is None else encode_receipt(key_request.trace.receipt())
        if not isinstance(key_request.change, Store):
            return UpdateDone(
                key_request.acks, pack(key_request.results), key_request.clock, receipt
            )
        is_sent = (
            key_request.return_state
            and len(key_request.written) <= self._ctx.config.siblings_bytes_max
        )
        return PutDone(key_request.acks, key_request.written if is_sent else b"", receipt)

    def _respond(self, asked: Asked, key_request: AnyKeyRequest) -> None:
        self.at_work -= 1
        try:
            asked.respond(key_request.result())
        except DynamoError as error:
            if key_request.trace is not None:
                key_request.trace.attach_to(error)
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
