"""Asks another node whether it still works on a transaction, and answers that question."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, call
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.heartbeats import Heartbeats
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.rpc.messages.transactions import ReadTransactionStatus, TransactionStatus

PATIENCE_S_MIN: Final = 1.0
"""How long an update or a question may take, in addition to its round trips."""

_ROUND_TRIPS_PER_UPDATE: Final = 3  # to the coordinator, for its read, and for its write


class ActiveAttempts(Part):
    """Knows the attempts and forwarded transactions that are active on this node, by their ids."""

    def __init__(self, view: ClusterView, heartbeats: Heartbeats, send: Send) -> None:
        self._view = view
        self._heartbeats = heartbeats
        self._send = send
        self._checks: dict[int, Callable[[], bool]] = {}

    def handlers(self) -> Handlers:
        return {ReadTransactionStatus: immediate_handler(self._answer)}

    def _answer(self, question: ReadTransactionStatus) -> TransactionStatus:
        is_active = self._checks.get(question.id)
        return TransactionStatus(is_active is not None and is_active())

    @contextmanager
    def answering(self, id_: int, is_active: Callable[[], bool]) -> Iterator[None]:
        """Within this block, answer the questions about an id by calling `is_active`."""
        self._checks[id_] = is_active
        try:
            yield
        finally:
            del self._checks[id_]

    def transit_s(self) -> float:
        """How long the messages of one ordered update travel on the slowest link that works."""
        recent = map(self._heartbeats.recent_round_trips_s, self._view.reachable)
        return _ROUND_TRIPS_PER_UPDATE * max(times_s[-1] for times_s in recent)

    def patience_s(self) -> float:
        """How long one ordered update may take."""
        return PATIENCE_S_MIN + self.transit_s()

    async def is_active(self, node: NodeId, id_: int) -> bool:
        """Whether a node confirms in time that an id is active."""
        timeout_s = PATIENCE_S_MIN + self._heartbeats.recent_round_trips_s(node)[-1]
        try:
            return (await call(self._send, node, ReadTransactionStatus(id_), timeout_s)).is_active
        except DynamoError:
            return False
