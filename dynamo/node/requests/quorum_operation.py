"""What a quorum read and a quorum write have in common: replies, and one outcome."""

import asyncio
from typing import Generic, TypeVar

from msgspec import Struct, field

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId
from dynamo.errors import OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.requests.tracing import Replies, TraceRecorder

_State = TypeVar("_State")


class QuorumOperation(Struct, Generic[_State], eq=False):
    """One attempt to read or write a key. It goes on after its outcome, until all nodes reply.

    Attributes:
        key: the encoded key.
        route: the nodes to ask.
        state: what is written, or what has been read.
        began_s: when it was sent, on the stopwatch.
        asked_s: the same, for the nodes that were asked later.
        recorder: the record for the trace, if the client wants one.
        is_over: it has its outcome, which is `error` or else success.
    """

    ctx: NodeContext
    key: bytes
    route: Route
    state: _State
    began_s: float = 0.0
    asked_s: dict[NodeId, float] = field(default_factory=dict)
    replies: Replies = field(default_factory=dict)
    recorder: TraceRecorder | None = None
    is_over: bool = False
    error: Exception | None = None
    _done: asyncio.Future[_State] | None = None

    @property
    def done(self) -> asyncio.Future[_State]:
        """The outcome, for a task to await. A batch looks at `is_over` and needs no future."""
        if self._done is None:
            self._done = self.ctx.loop.create_future()
            if self.is_over:
                self.end(self.error)
        return self._done

    def end(self, error: Exception | None = None) -> None:
        """Set the outcome."""
        self.is_over = True
        self.error = error
        if self._done is None or self._done.done():
            return
        if error is None:
            self._done.set_result(self.state)
        else:
            self._done.set_exception(error)

    def fail_quorum(self, error: Exception) -> None:
        """End because the quorum cannot be met, or was not met in time."""
        if self.recorder is not None:
            self.recorder.record_quorum_lost()
        self.end(error)

    def abandon(self) -> None:
        """End the operation if it has no outcome yet, because nothing is waiting for one."""
        if self._done is not None:
            self._done.cancel()
        if not self.is_over:
            self.end(OutcomeUnknown("the request was cancelled"))
