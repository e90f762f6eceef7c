"""A write of a client, and the message that forwards it to another coordinator."""

from collections.abc import Callable
from functools import lru_cache
from typing import Protocol, TypeVar

from msgspec import Struct

from dynamo.core.codec import decode_context, decode_value, encode_context
from dynamo.core.ids import decode_key
from dynamo.core.quorum import N_MAX, Conflicts, WriteQuorum
from dynamo.core.receipts import Account
from dynamo.core.siblings import Context
from dynamo.errors import ProtocolError
from dynamo.node.requests.tracing import Trace
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import ForwardPut, PutDone, UpdateDone

Done_co = TypeVar("Done_co", bound=PutDone | UpdateDone, covariant=True)


class AnyWrite(Protocol[Done_co]):
    """What a `ClientWrite` and the update of a data type have in common."""

    key: bytes
    quorum: WriteQuorum
    deadline_s: float
    trace: Trace | None
    account: Callable[[], Account] | None

    def message(self, epoch: int) -> Request[Done_co]:
        """The message that forwards it."""
        ...


class ClientWrite(Struct):
    """One write of a client.

    Attributes:
        key: encoded.
        value: encoded.
        context: the context of the read that the write is based on.
        conflicts: how the bucket treats concurrent writes.
        quorum: the acknowledgements that are needed.
        deadline_s: by the loop's clock.
        return_state: whether the client wants the state after the write.
        trace: the record for the receipt; None if the client wants none.
        account: tells what became of the last attempt; None before the first.
    """

    key: bytes
    value: bytes
    context: Context
    conflicts: Conflicts
    quorum: WriteQuorum
    deadline_s: float
    return_state: bool = False
    trace: Trace | None = None
    account: Callable[[], Account] | None = None

    def message(self, epoch: int) -> ForwardPut:
        """The message that forwards the write; `epoch` is that of the sender's placement."""
        return ForwardPut(
            self.key,
            self.value,
            encode_context(self.context) if self.context else b"",
            numbers_of(self.quorum),
            self.conflicts,
            self.return_state,
            self.trace is not None,
            epoch,
        )


def received(message: ForwardPut, deadline_s: float, trace: Trace | None) -> ClientWrite:
    """Decode a forwarded write.

    Raises:
        CodecError: the message does not decode.
    """
    decode_key(message.key)
    decode_value(message.value)
    return ClientWrite(
        message.key,
        message.value,
        decode_context(message.context) if message.context else {},
        _conflicts(message.policy),
        quorum_of(message.quorum),
        deadline_s,
        message.return_state,
        trace,
    )


def numbers_of(quorum: WriteQuorum) -> list[int]:
    """A quorum as it is forwarded."""
    return [quorum.n, quorum.w, quorum.pw, quorum.dw, quorum.node_confirms, int(quorum.sloppy)]


def quorum_of(numbers: list[int]) -> WriteQuorum:
    """The inverse of `numbers_of`.

    Raises:
        ProtocolError: they are no quorum.
    """
    if len(numbers) != 6 or not 0 < numbers[0] <= N_MAX:
        raise ProtocolError(f"{numbers!r:.80} is not a valid write quorum")
    return _quorum_of(*numbers)


@lru_cache(maxsize=64)
def _quorum_of(n: int, w: int, pw: int, dw: int, node_confirms: int, sloppy: int) -> WriteQuorum:
    return WriteQuorum(n=n, w=w, pw=pw, dw=dw, node_confirms=node_confirms, sloppy=bool(sloppy))


def _conflicts(number: int) -> Conflicts:
    try:
        return Conflicts(number)
    except ValueError as error:
        raise ProtocolError(f"{number} is not a conflict policy") from error
