"""An update of a client, and the messages that forward it and bring its results back."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from dynamo.core.codec import decode_clock, decode_context, encode_context
from dynamo.core.datatypes.operations import Result, Update, has_one_winner
from dynamo.core.datatypes.versions import pack, unpacker
from dynamo.core.ids import NodeId, decode_key
from dynamo.core.quorum import N_MAX, ReadQuorum, WriteQuorum
from dynamo.core.receipts import Account
from dynamo.core.siblings import Context
from dynamo.errors import CodecError, OutcomeUnknown
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.writes.client_write import numbers_of, quorum_of
from dynamo.rpc.messages.replicas import ForwardUpdate, UpdateDone

_unpack_update = unpacker(Update, "an update")
_unpack_results = unpacker(list[Result], "the results of an update")


class Applied(NamedTuple):
    """An update that met its quorum.

    Attributes:
        acks: number of nodes that had stored it by then.
        results: one for each operation.
        clock: encoded; that of the key after the update.
    """

    acks: int
    results: list[Result]
    clock: bytes

    def seen(self) -> Context:
        """All dots of the key after the update."""
        return {actor: counter for actor, (counter, _) in decode_clock(self.clock).entries.items()}


@dataclass(slots=True)
class ClientUpdate:
    """One update of a client.

    Attributes:
        key: encoded.
        read: the answers that are needed before it is applied.
        quorum: the acknowledgements that are needed afterwards.
        deadline_s: by the loop's clock.
        is_ordered: the first primary coordinates it, and not just any.
        trace: the record for the receipt; None if the client wants none.
        account: tells what became of the last attempt to write; None before the first.
        known: what the client's session has seen of the key.
    """

    key: bytes
    update: Update
    read: ReadQuorum
    quorum: WriteQuorum
    deadline_s: float
    is_ordered: bool = False
    trace: Trace | None = None
    account: Callable[[], Account] | None = None
    known: Context = field(default_factory=dict)

    def __post_init__(self) -> None:
        if any(map(has_one_winner, self.update.operations)):
            majority = self.quorum.n // 2 + 1
            self.read = replace(self.read, pr=max(self.read.pr, majority))
            self.quorum = replace(self.quorum, pw=max(self.quorum.pw, majority))
        if not self.read.notfound_ok:  # a key that is nowhere is made
            self.read = replace(self.read, notfound_ok=True)

    def message(self, epoch: int) -> ForwardUpdate:
        """The message that forwards the update; `epoch` is that of the sender's placement."""
        read, is_traced = self.read, self.trace is not None
        quorum, known = numbers_of(self.quorum), encode_context(self.known) if self.known else b""
        return ForwardUpdate(
            self.key, pack(self.update), known, read.needed, read.pr, quorum, is_traced, epoch
        )

    def applied(self, node: NodeId, reply: UpdateDone) -> Applied:
        """Decode the answer of the node that coordinated it.

        Raises:
            OutcomeUnknown: it makes no sense. A `CodecError` would mean that nothing was stored.
        """
        try:
            decode_clock(reply.clock)
            results = _unpack_results(reply.results)
            if len(results) != len(self.update.operations):
                raise CodecError(f"{len(results)} results")
        except CodecError as error:
            raise OutcomeUnknown(
                f"{node} stored the update, but its answer makes no sense"
            ) from error
        return Applied(min(max(reply.acks, 0), N_MAX), results, reply.clock)


def received_update(message: ForwardUpdate, deadline_s: float, trace: Trace | None) -> ClientUpdate:
    """Decode a forwarded update.

    Raises:
        CodecError: the message does not decode.
    """
    decode_key(message.key)
    quorum = quorum_of(message.quorum)
    read = ReadQuorum(n=quorum.n, r=message.r, pr=message.pr, sloppy=quorum.sloppy)
    update = _unpack_update(message.update)
    known = decode_context(message.known) if message.known else {}
    return ClientUpdate(message.key, update, read, quorum, deadline_s, trace=trace, known=known)
