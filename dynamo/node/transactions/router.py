"""Sends the transactions on a contended key to one node, where they are combined (`batches.py`).

A lock is held for about three disk flushes, so nodes that take turns commit only a few dozen
batches per second. After a conflict, a node therefore forwards the key's transactions to the key's
coordinator, for as long as they keep having to wait there.

This affects only speed. A forwarded transaction commits only with its sender's consent, which is
requested once its keys are locked (rule 10). Until then, the sender may run it itself instead.
"""

import asyncio
from typing import Final

from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.core.datatypes.operations import Operation, Result
from dynamo.core.datatypes.versions import make_unpacker, pack
from dynamo.core.ids import Key, NodeId
from dynamo.errors import CodecError, DynamoError, NotReady, OutcomeUnknown, Overloaded
from dynamo.node.calls import Send, call
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.transactions.attempt import Outcomes, Transaction
from dynamo.node.transactions.batches import COMBINED_BYTES_MAX, require_small_results
from dynamo.node.transactions.driver import TransactionDriver
from dynamo.node.transactions.hold import TransactionHold
from dynamo.node.transactions.liveness import ActiveAttempts
from dynamo.node.transactions.queue import TransactionQueue
from dynamo.rpc.messages.transactions import ForwardTransaction, TransactionDone

FORWARDED_MAX: Final = 2048
"""The most transactions of other nodes that a node drives at once."""

_unpack_operations = make_unpacker(list[tuple[Key, list[Operation]]], "a forwarded transaction")
_unpack_results = make_unpacker(list[list[Result]], "the results of a transaction")


class TransactionRouter(Part):
    """Runs the transactions of this node's clients, here or at a contended key's coordinator."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        send: Send,
        liveness: ActiveAttempts,
        driver: TransactionDriver,
        queue: TransactionQueue,
    ) -> None:
        self.hold = TransactionHold(ctx.clock_s)
        self._ctx = ctx
        self._view = view
        self._send = send
        self._liveness = liveness
        self._driver = driver
        self._queue = queue
        self._driving_count = 0

    def handlers(self) -> Handlers:
        return {ForwardTransaction: self._accept}

    async def run(self, transaction: Transaction, timeout_s: float) -> Outcomes | None:
        """Run a transaction, as `TransactionQueue.run` does."""
        now_s = self._ctx.clock_s()
        if now_s < self.hold.until_s:
            timeout_s = await self.hold.delay(transaction, timeout_s, self._liveness.transit_s())
            now_s = self._ctx.clock_s()
        deadline_s = now_s + timeout_s
        view = self._view
        contended = self._driver.recently_contended(transaction.operations)
        may_forward = contended and view.level >= LOCKED_WRITES_LEVEL
        if may_forward and transaction.can_be_combined and transaction.written_keys():
            primaries = view.sort_lagging_last(
                view.primaries(view.generations.encode_key(contended[0]))
            )
            node = next(filter(view.reachable.__contains__, primaries), view.me)
            if node != view.me and (reply := await self._forward(node, transaction, timeout_s)):
                if reply.has_waited:
                    self._driver.remember_conflict(contended[0])
                return _outcomes_in(reply, transaction)
        return await self._queue.run(transaction, deadline_s - self._ctx.clock_s())

    async def _forward(
        self, node: NodeId, transaction: Transaction, timeout_s: float
    ) -> TransactionDone | None:
        """Returns None if the transaction has had no effect, and cannot have any."""
        operations = pack(list(transaction.operations.items()))
        if len(operations) > COMBINED_BYTES_MAX:
            return None
        message = ForwardTransaction(operations, self._ctx.rng.getrandbits(62) + 1)
        timeout = asyncio.timeout(self._liveness.patience_s())  # for the request for consent

        def consent() -> bool:
            transaction.require_wanted()
            if not timeout.expired():
                timeout.reschedule(None)
            return not timeout.expired()

        try:
            async with timeout:
                with self._liveness.answering(message.id, consent):
                    return await call(self._send, node, message, timeout_s)
        except TimeoutError:
            return None
        except DynamoError as error:
            if error.definite or timeout.when() is not None:
                return None
            raise OutcomeUnknown(f"{node} was running the transaction: {error}") from None

    def _accept(self, message: ForwardTransaction, incoming: IncomingCall) -> None:
        self._ctx.freezes.require_fresh(incoming.sent_s)
        is_ready = message.id and self._view.ring.placement is not None
        if self._driving_count >= FORWARDED_MAX or not is_ready:
            raise Overloaded(f"{self._ctx.me} cannot take another node's transaction now")

        async def confirm(_remaining_s: float) -> float:
            if not await self._liveness.is_active(incoming.node, message.id):
                raise NotReady(f"{incoming.node} no longer waits for the transaction")
            return incoming.deadline_s

        operations = dict(_unpack_operations(message.operations))
        transaction = Transaction(operations, reserve=require_small_results, confirm=confirm)
        if not (transaction.can_be_combined and all(operations.values())):
            raise CodecError("only unconditional transactions can be forwarded")
        self._ctx.tasks.spawn(self._drive(transaction, incoming), "forwarded transaction")
        self._driving_count += 1

    async def _drive(self, transaction: Transaction, incoming: IncomingCall) -> None:
        has_waited = self._queue.is_busy(transaction.operations)
        try:
            timeout_s = (incoming.deadline_s - self._ctx.clock_s()) / 2
            outcomes = await self._queue.run(transaction, timeout_s) or {}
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
