"""Keeps the resent copy of a data type update from being applied a second time.

An update with an idempotency key goes to its key's first reachable primary, so all of its copies
meet at one node, wherever they have entered the cluster. That node remembers the update in memory,
and answers any other copy with an unknown outcome.
"""

from dynamo.core.datatypes.operations import IdentifiedUpdate
from dynamo.core.retries.recent_attempts import RecentAttempts
from dynamo.errors import OutcomeUnknown
from dynamo.node.extensions.updates.request import AnyUpdateRequest
from dynamo.node.membership.cluster_time import ClusterTime


class ResentUpdates:
    """The updates with an idempotency key that this node has recently applied."""

    def __init__(self, time: ClusterTime) -> None:
        self._cluster_ms = time.now_ms
        self._applied = RecentAttempts()

    def record_first_copy(self, request: AnyUpdateRequest, update: IdentifiedUpdate) -> None:
        """Note that an update is about to be applied. It may be called again for the same request.

        Raises:
            OutcomeUnknown: another copy of the update was applied, or may have been.
        """
        if request.is_first_copy:
            return
        applied = self._applied
        attempt = update.attempt
        if applied.contains(request.encoded, attempt) or applied.may_have_forgotten(attempt):
            raise OutcomeUnknown(
                "an earlier copy of this request may have been applied; read the data to find out"
            )
        applied.add(request.encoded, attempt, self._cluster_ms())
        request.is_first_copy = True

    def record_end(self, request: AnyUpdateRequest) -> None:
        """Forget a recorded update if it has had no effect, so that it can be sent again."""
        assert type(request.change) is IdentifiedUpdate, "it has been recorded"
        if getattr(request.error, "definite", False):
            self._applied.discard(request.encoded, request.change.attempt)
