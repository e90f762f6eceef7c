"""Sends the transactions on a contended key to one node, where they are combined (`batches.py`).

A lock is held for about three disk flushes, so nodes that take turns commit only a few dozen
batches per second. After a conflict, a node therefore forwards the key's transactions to the key's
coordinator, for as long as they keep having to wait there. This affects only speed: a forwarded
transaction that fails without effect is run here.
"""

from collections import Counter
from typing import Final

from dynamo.core.datatypes.operations import Operation, Result
from dynamo.core.datatypes.versions import make_unpacker, pack
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.errors import CodecError, DynamoError, OutcomeUnknown, Overloaded
from dynamo.node.calls import Send, call
from dynamo.node.context import NodeContext
from dynamo.node.extensions.transactions.attempt import Outcomes, Transaction
from dynamo.node.extensions.transactions.batches import COMBINED_BYTES_MAX, require_small_results
from dynamo.node.extensions.transactions.driver import TransactionDriver
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.rpc.messages.transactions import ForwardTransaction, TransactionDone

FORWARDED_MAX: Final = 2048
"""The most transactions of other nodes that a node drives at once."""

SILENCE_S_MAX: Final = 0.5
"""Nothing more is forwarded to a node while it has owed a reply for this long."""

_unpack_operations = make_unpacker(list[tuple[Key, list[Operation]]], "a forwarded transaction")
_unpack_results = make_unpacker(list[list[Result]], "the results of a transaction")


class TransactionRouter(Part):
    """Runs the transactions of this node's clients, here or at a contended key's coordinator."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, send: Send, driver: TransactionDriver
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._send = send
        self._driver = driver
        self._overdue = Counter[NodeId]()
        self._driving_count = 0

    def handlers(self) -> Handlers:
        return {ForwardTransaction: self._accept}

    async def run(self, transaction: Transaction, timeout_s: float) -> Outcomes | None:
        """Run a transaction, as `TransactionDriver.run` does."""
        deadline_s = self._ctx.clock_s() + timeout_s
        contended = self._driver.recently_contended(transaction.operations)
        if contended and transaction.can_be_combined and transaction.written_keys():
            key = contended[0]
            primaries = self._view.sort_lagging_last(self._view.primaries(encode_key(key)))
            node = next(filter(self._view.reachable.__contains__, primaries), self._ctx.me)
            message = ForwardTransaction(pack(list(transaction.operations.items())))
            is_small = len(message.operations) <= COMBINED_BYTES_MAX
            if is_small and node != self._ctx.me and not self._overdue[node]:
                transaction.require_wanted()
                try:
                    reply = await self._forward(node, message, timeout_s)
                except DynamoError as error:
                    if not error.definite:
                        raise OutcomeUnknown(
                            f"{node} was running the transaction: {error}"
                        ) from None
                else:
                    if reply.has_waited:
                        self._driver.remember_conflict(key)
                    return _outcomes_in(reply, transaction)
        return await self._driver.run(transaction, deadline_s - self._ctx.clock_s())

    async def _forward(
        self, node: NodeId, message: ForwardTransaction, timeout_s: float
    ) -> TransactionDone:
        late: list[NodeId] = []

        def on_silence() -> None:
            late.append(node)
            self._overdue.update(late)

        timer = self._ctx.loop.call_later(SILENCE_S_MAX, on_silence)
        try:
            return await call(self._send, node, message, timeout_s)
        finally:
            timer.cancel()
            self._overdue.subtract(late)

    def _accept(self, message: ForwardTransaction, incoming: IncomingCall) -> None:
        self._ctx.freezes.require_fresh(incoming.sent_s)
        if self._driving_count >= FORWARDED_MAX or self._view.ring.placement is None:
            raise Overloaded(f"{self._ctx.me} cannot take another node's transaction now")
        operations = dict(_unpack_operations(message.operations))
        transaction = Transaction(operations, reserve=require_small_results)
        if not (transaction.can_be_combined and all(operations.values())):
            raise CodecError("only unconditional transactions can be forwarded")
        self._ctx.tasks.spawn(self._drive(transaction, incoming), "forwarded transaction")
        self._driving_count += 1

    async def _drive(self, transaction: Transaction, incoming: IncomingCall) -> None:
        has_waited = self._driver.is_busy(transaction.operations)
        try:  # leave half of the time to the sender, in case this node cannot reach some key
            timeout_s = (incoming.deadline_s - self._ctx.clock_s()) / 2
            outcomes = await self._driver.run(transaction, timeout_s) or {}
            results = [outcomes[key] for key in transaction.operations]
            incoming.respond(TransactionDone(pack(results), has_waited))
        except DynamoError as error:
            incoming.respond(error.with_traceback(None))
        finally:
            self._driving_count -= 1


def _outcomes_in(reply: TransactionDone, transaction: Transaction) -> Outcomes:
    operations = transaction.operations
    try:
        results = _unpack_results(reply.results)
        if list(map(len, results)) != list(map(len, operations.values())):
            raise CodecError("unexpected number of results")
        transaction.reserve(len(reply.results))
    except DynamoError as error:
        raise OutcomeUnknown(f"the transaction has taken effect, but {error}") from None
    return dict(zip(operations, results, strict=True))
