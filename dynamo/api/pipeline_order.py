"""Holds back a pipeline's announcements (list pushes and messages) until its earlier writes end.

For example, a client pipelines `SET job:7 data` and `LPUSH queue 7`. With `independent_keys`,
requests for different keys run concurrently, so a worker could pop 7 before `job:7` exists. The
LPUSH therefore waits for the SET, and fails without effect if the SET fails.

Whether a script pushes or publishes is not known beforehand. So a script is tried at once. If it
does either, that attempt has no effect, and the script runs again after the earlier requests.
"""

from collections.abc import Sequence

from dynamo.errors import DynamoError, NotReady


class PipelineOrderViolation(Exception):
    """A request tried to push or publish before the earlier requests of its pipeline had ended.

    The attempt had no effect.
    """


def earlier_write_failed_error() -> DynamoError:
    """The error for a write or PUBLISH that is dropped because an earlier write has failed."""
    return NotReady("an earlier write in the same pipeline failed; resend both commands")


class PipelineOrder:
    """Decides when each key request of a pipeline, given by its index, may push or publish.

    A key request may do so when all earlier ones have ended, and the other key requests of its
    MULTI have ended or are themselves waiting to push or publish.
    """

    def __init__(self, ends: Sequence[int]) -> None:
        """`ends[i]` is the index just past the last key request of i's command or MULTI."""
        self._ends = ends
        self._ended_steps: set[int] = set()
        self._waiting_steps: set[int] = set()
        self._first_unfinished = self._first_running = 0
        self._first_failed_write = len(ends)

    def may_push_or_publish(self, at: int) -> bool:
        """Whether the key request at index `at` may push to a list or publish a message now.

        It may once the requests that it must follow have ended, unless one of their writes failed.
        """
        return self._has_turn(at) and self._first_failed_write >= self._ends[at]

    def may_push_in_group(self, first: int, count: int, at: int) -> bool:
        """Whether request `at` may push to a list or publish, as part of a combined update.

        That update so far combines `count` requests, from index `first` on. Request `at` must
        directly follow them, since they then all succeed or fail together.
        """
        return at == first + count and self._ends[at] == at + 1 and self.may_push_or_publish(first)

    def queue_for_retry(self, at: int) -> None:
        """Queue a request that raised `PipelineOrderViolation`, for a retry after the earlier ones.

        Raises `earlier_write_failed_error()` if an earlier write has failed.
        """
        if self._first_failed_write < self._ends[at]:
            raise earlier_write_failed_error()
        self._waiting_steps.add(at)

    def record_end(self, at: int, *, is_failed_write: bool) -> None:
        """Record that a key request has ended."""
        self._ended_steps.add(at)
        if is_failed_write:
            self._first_failed_write = min(self._first_failed_write, at)

    def take_next_to_resume(self) -> int | None:
        """The index of the request that may now resume, if any.

        Call after `queue_for_retry` and `record_end`.
        """
        while self._first_unfinished in self._ended_steps:
            self._first_unfinished += 1
        while (
            self._first_running in self._ended_steps or self._first_running in self._waiting_steps
        ):
            self._first_running += 1
        if (at := self._first_unfinished) not in self._waiting_steps or not self._has_turn(at):
            return None
        self._waiting_steps.remove(at)
        return at

    def _has_turn(self, at: int) -> bool:
        return at == self._first_unfinished and max(at + 1, self._first_running) >= self._ends[at]
