"""The memory that one connection holds for answers which are made of many reads."""

from dynamo.api.large_answers import LARGE_BYTES, LargeAnswers
from dynamo.errors import BadRequest


class AnswerMemory:
    """Grows with each value that is read, and is released when the client has taken the answers.

    It never waits for room: two that wait could each hold what the other needs.

    Attributes:
        size_bytes: what is held. Up to `LARGE_BYTES` need no reservation.
    """

    def __init__(self, large_answers: LargeAnswers, bytes_max: int) -> None:
        self.size_bytes = 0
        self._large_answers = large_answers
        self._bytes_max = bytes_max
        self._reserved_bytes = 0
        self._may_exceed = False

    def admit_pop(self) -> None:
        """Let the next answers exceed the node's limit, since a refusal would lose an element.

        Raises:
            Overloaded: it is exceeded already, so the pop must not begin.
        """
        if self._large_answers.is_exceeded:
            raise self._large_answers.overloaded()
        self._may_exceed = True

    def add(self, size_bytes: int) -> None:
        """Hold so many bytes more.

        Raises:
            BadRequest: they would never fit.
            Overloaded: other answers take the room.
        """
        total_bytes = self.size_bytes + size_bytes
        if total_bytes > LARGE_BYTES:
            if total_bytes > self._bytes_max:
                raise BadRequest(
                    f"the answers would exceed {self._bytes_max} bytes; ask for less at once"
                )
            self._large_answers.grow(self._reserved_bytes, total_bytes, may_exceed=self._may_exceed)
            self._reserved_bytes = total_bytes
        self.size_bytes = total_bytes

    def shrink_to(self, size_bytes: int) -> None:
        """Hold no more than so many bytes."""
        self.size_bytes = min(self.size_bytes, size_bytes)
        if (freed_bytes := self._reserved_bytes - size_bytes) > 0:
            self._large_answers.release(freed_bytes)
            self._reserved_bytes = size_bytes

    def release(self) -> None:
        """Hold nothing any more."""
        self._may_exceed = False
        self.shrink_to(0)
