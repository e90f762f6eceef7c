"""The values that accompany a request from its front end to each of its key requests."""

import math

from msgspec import Struct

from dynamo.core.encoding.session_tokens import SessionState
from dynamo.node.requests.tracing import Trace


class RequestScope(Struct, frozen=True):
    """The time limits, trace and session of a request.

    Attributes:
        timeout_s: the time left, counted from the call that receives this scope.
        trace: records the replicas' replies, if the client asked for a trace.
        session: reads return at least what the session has seen; reads and writes advance it.
        grace_start_s: the wait for primaries counts from this stopwatch time, if it precedes the
            key request. The steps of a delete or touch share one grace period in this way.
    """

    timeout_s: float
    trace: Trace | None = None
    session: SessionState | None = None
    grace_start_s: float = math.inf

    def with_timeout(self, left_s: float) -> "RequestScope":
        """The scope for a later step of the request. A negative time counts as zero."""
        return RequestScope(max(left_s, 0.0), self.trace, self.session, self.grace_start_s)

    def with_grace_started(self, now_s: float) -> "RequestScope":
        """The scope whose grace period starts at `now_s`, unless it has started already."""
        return RequestScope(
            self.timeout_s, self.trace, self.session, min(now_s, self.grace_start_s)
        )

    def with_grace_moved(self, start_s: float) -> "RequestScope":
        """The scope after a step whose grace period started late, because it waited for memory."""
        return RequestScope(self.timeout_s, self.trace, self.session, start_s)
