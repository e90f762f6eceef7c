"""The memory that one connection holds for answers which are made of many reads."""

from dynamo.api.large_answers import LARGE_BYTES, LargeAnswerBudget
from dynamo.errors import BadRequest


class AnswerMemoryReservation:
    """Reserves memory for the values that one connection has read, until its client has them.

    It never waits for memory, because two waiting connections could deadlock.

    Attributes:
        size_bytes: the bytes held. Up to `LARGE_BYTES` need no reservation.
    """

    def __init__(self, large_answers: LargeAnswerBudget, bytes_max: int) -> None:
        self.size_bytes = 0
        self._large_answers = large_answers
        self._bytes_max = bytes_max
        self._reserved_bytes = 0
        self._may_exceed = False

    def allow_excess_for_pop(self) -> None:
        """Prepare for a pop by letting the next answers exceed the node's memory limit.

        Refusing a pop's answer for lack of memory would lose the popped element.

        Raises:
            Overloaded: the limit is exceeded already, so the pop must not begin.
        """
        if self._large_answers.is_exceeded:
            raise self._large_answers.overload_error()
        self._may_exceed = True

    def add(self, size_bytes: int) -> None:
        """Account for `size_bytes` more.

        Raises:
            BadRequest: this connection's answers alone would exceed the limit.
            Overloaded: the answers of other connections use too much memory.
        """
        total_bytes = self.size_bytes + size_bytes
        if total_bytes > LARGE_BYTES:
            if total_bytes > self._bytes_max:
                raise BadRequest(
                    f"the responses would exceed {self._bytes_max} bytes; request less data at a"
                    " time"
                )
            self._large_answers.grow_reservation(
                self._reserved_bytes, total_bytes, may_exceed=self._may_exceed
            )
            self._reserved_bytes = total_bytes
        self.size_bytes = total_bytes

    def shrink_to(self, size_bytes: int) -> None:
        """Release all memory above `size_bytes`."""
        self.size_bytes = min(self.size_bytes, size_bytes)
        if (freed_bytes := self._reserved_bytes - size_bytes) > 0:
            self._large_answers.release(freed_bytes)
            self._reserved_bytes = size_bytes

    def release(self) -> None:
        """Release the whole reservation."""
        self._may_exceed = False
        self.shrink_to(0)
