"""Forwards writes to a primary of their key, which coordinates them.

The new version then continues from the primary's copy. Any other coordinator would add an actor to
the key's clock.
"""

from collections.abc import Awaitable, Callable, Sequence

from msgspec import Struct

from dynamo.core.codec import decode_siblings, decode_value
from dynamo.core.ids import NodeId
from dynamo.core.quorum import N_MAX
from dynamo.core.receipts import Account
from dynamo.core.siblings import Siblings
from dynamo.errors import (
    CodecError,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    PeerError,
    PlacementAhead,
    QuorumError,
)
from dynamo.node.peers.epochs import Epochs
from dynamo.node.requests.writes.client_write import AnyWrite, ClientWrite, Done_co
from dynamo.node.stats import Counters
from dynamo.rpc.messages.replicas import PutDone


class Written(Struct, frozen=True):
    """The result of a write that met its quorum.

    Attributes:
        acks: number of nodes that had stored it by then.
        state: the state of the key at the coordinator, if the client wants it.
    """

    acks: int
    state: Siblings | None


class Forwarding:
    """Sends writes to other nodes, which coordinate them."""

    def __init__(
        self,
        me: NodeId,
        epochs: Epochs,
        read_back: Callable[[ClientWrite], Awaitable[Siblings]],
        counters: Counters,
        clock_s: Callable[[], float],
        stopwatch_s: Callable[[], float],
    ) -> None:
        """Forward nothing yet.

        Args:
            me: this node.
            epochs: sends requests to other nodes.
            read_back: reads the key of a write from enough replicas to find the write.
            counters: count forwarded writes.
            clock_s: the loop's clock.
            stopwatch_s: an exact clock, for receipts.
        """
        self._me = me
        self._epochs = epochs
        self._read_back = read_back
        self._counters = counters
        self._clock_s = clock_s
        self._stopwatch_s = stopwatch_s

    async def to_one_of(
        self, primaries: Sequence[NodeId], put: AnyWrite[Done_co], epoch: int
    ) -> tuple[NodeId, Done_co] | None:
        """Forward the write to the first primary that can coordinate it.

        Returns that primary and its answer, or None if certainly no primary has tried. If a primary
        reaches too few replicas, the next one is asked, because it may reach more. `epoch` is that
        of the placement in which these are the primaries.

        Raises:
            PlacementPassed: the key has other primaries by now; nothing was stored.
            Overloaded: two primaries have too much to do. No more are asked, because that would
                load all of them; or there are no others. Definite: the write was not tried.
            QuorumError: every primary that can be reached reaches too few replicas.
            DynamoError: the write failed at the primary, or its outcome is unknown.
        """
        overloaded: Overloaded | None = None
        too_few: QuorumError | None = None
        for node in primaries:
            try:
                done = await self._to(node, put, epoch)
            except Overloaded as error:
                if overloaded is not None:
                    raise
                overloaded = error
            except QuorumError as error:
                if not error.definite:
                    raise
                too_few = error
            else:
                if done is not None:
                    return node, done
        if refused := overloaded or too_few:
            raise refused
        return None

    async def _to(self, node: NodeId, put: AnyWrite[Done_co], epoch: int) -> Done_co | None:
        """Forward the write to `node`. None if it cannot be reached or does not serve."""
        self._counters.coord_redirs += 1
        sent_s = self._stopwatch_s()
        remaining_s = put.deadline_s - self._clock_s()
        if remaining_s <= 0:
            raise DeadlineExceeded(definite=True)
        put.account = lambda: Account(coordinator=node, forwarded_by=self._me)
        if put.trace is not None:
            put.trace.forwarded(node, self._me)
        try:
            reply = await self._epochs.call(node, put.message(epoch), remaining_s)
        except PlacementAhead:
            return None
        except PeerError as error:
            if error.definite:
                return None
            if self._clock_s() >= put.deadline_s:
                raise DeadlineExceeded from error
            raise OutcomeUnknown(
                f"the connection to {node}, which coordinated the write, was lost"
            ) from error
        except DynamoError as error:
            self._note_receipt(put, node, error.receipt, sent_s)
            if isinstance(error, NotReady):
                return None
            error.receipt = ""  # the trace has it, checked; this one must not reach the client
            raise
        self._note_receipt(put, node, reply.receipt, sent_s)
        return reply

    def _note_receipt(
        self, put: AnyWrite[Done_co], node: NodeId, receipt: str, sent_s: float
    ) -> None:
        if put.trace is not None:
            put.trace.receipt_came(node, self._me, receipt, self._stopwatch_s() - sent_s)

    async def written(self, put: ClientWrite, node: NodeId, reply: PutDone) -> Written:
        """The result of a write that `node` has coordinated.

        Raises:
            OutcomeUnknown: the state that the client wants cannot be had.
        """
        acks = min(max(reply.acks, 0), N_MAX)
        if not put.return_state:
            return Written(acks, None)
        if reply.state:
            return Written(acks, readable(reply.state, node, acks))
        try:
            return Written(acks, await self._read_back(put))
        except DynamoError as error:
            doubt = OutcomeUnknown(f"{node} stored the write, but cannot return the key")
            doubt.acks = acks
            raise doubt from error


def readable(state: bytes, coordinator: NodeId, acks: int) -> Siblings:
    """Decode the state after a write that met its quorum.

    Raises:
        OutcomeUnknown: the state or one of its values does not decode. Not a `CodecError`, which
            would mean that nothing was stored.
    """
    try:
        decoded = decode_siblings(state)
        for _, value in decoded.dots():
            decode_value(value)
    except CodecError as error:
        doubt = OutcomeUnknown(f"{coordinator} stored the write, but its answer makes no sense")
        doubt.acks = acks
        raise doubt from error
    return decoded
