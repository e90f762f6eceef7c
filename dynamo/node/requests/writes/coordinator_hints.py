"""Keeps a write's hints on its coordinator, for the primaries that have no stand-in.

Such a hint never counts towards W. If it cannot be stored, anti-entropy repairs the primary. The
hint for a large collection does not include the collection's chunks, so it is deferred until a
quorum has stored the write.
"""

from collections.abc import Callable

from dynamo.core.ids import NodeId
from dynamo.errors import (
    DynamoError,
    StorageError,
)
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.requests.tracing import TraceRecorder
from dynamo.node.requests.writes.hooks import WriteHooks
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.chunks import StoreCollectionHint
from dynamo.rpc.messages.replicas import ReplicaPut

CheckFreeSpace = Callable[[NodeId, bytes, bytes], object]
"""Raises `StorageError` if this node cannot keep a hint now. Arguments: primary, encoded key,
encoded state."""


class CoordinatorHints:
    """The hints that this node keeps for one write.

    Attributes:
        deferred: the primaries whose hints are waiting for the quorum.
        in_flight: the number of hints that are being stored.
        may_exist: a hint was stored, or has failed with an unknown outcome.
    """

    def __init__(
        self,
        ctx: NodeContext,
        send: Send,
        hooks: WriteHooks,
        key: bytes,
        check_free_space: CheckFreeSpace,
        trace_recorder: TraceRecorder | None,
    ) -> None:
        self.deferred: list[NodeId] = []
        self.in_flight = 0
        self.may_exist = False
        self._ctx = ctx
        self._send = send
        self._hooks = hooks
        self._key = key
        self._check_free_space = check_free_space
        self._trace_recorder = trace_recorder

    def check_free_space(self, primary: NodeId, state: bytes) -> None:
        """Raise `StorageError` if this node cannot keep the hint now."""
        self._check_free_space(primary, self._key, state)

    def keep(self, primary: NodeId, state: bytes, stamp: bytes, on_end: Callable[[], None]) -> None:
        """Store or defer a hint. `on_end` is called whenever `in_flight` decreases."""
        if self._hooks.is_collection_root(state):
            self.deferred.append(primary)
            return
        try:
            self.check_free_space(primary, state)
        except StorageError:
            return
        self._store(primary, ReplicaPut(self._key, state, primary, stamp=stamp), on_end)

    def keep_deferred(self, state: bytes, on_end: Callable[[], None]) -> None:
        """Store the deferred hints, now that a quorum has the write."""
        primaries = self.deferred
        self.deferred = []
        for primary in primaries:
            self._store(primary, StoreCollectionHint(self._key, state, primary), on_end)

    def record_reply(self, reply: Done | DynamoError) -> None:
        """Record the outcome of a hint that was in flight."""
        self.in_flight -= 1
        self.may_exist |= not (isinstance(reply, DynamoError) and reply.definite)

    def _store(
        self, primary: NodeId, request: ReplicaPut | StoreCollectionHint, on_end: Callable[[], None]
    ) -> None:
        ctx = self._ctx
        recorder = self._trace_recorder
        trace_reply = None if recorder is None else recorder.record_hint(primary)

        def on_reply(node: NodeId, reply: Done | DynamoError) -> None:
            if trace_reply is not None:
                trace_reply(node, reply)
            if isinstance(reply, Done):
                ctx.counters.hints_kept_by_coordinator += 1
            self.record_reply(reply)
            on_end()

        self.in_flight += 1
        self._send(ctx.me, request, ctx.config.replica_timeout_s, on_reply)
