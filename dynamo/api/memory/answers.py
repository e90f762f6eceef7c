"""The memory that one connection holds for answers which are made of many reads."""

from dynamo.api.memory.buffers import ClientBuffers, Reservation
from dynamo.core.sizes import UNCHARGED_BYTES_MAX
from dynamo.errors import BadRequest


class AnswerMemoryReservation:
    """Reserves memory for the values that one connection has read, until its client has them.

    Only the first large read waits for memory (`gate.py`), because two connections that waited
    while holding some could deadlock.

    Attributes:
        size_bytes: the bytes held. Up to `UNCHARGED_BYTES_MAX` need no reservation.
    """

    def __init__(self, buffers: ClientBuffers) -> None:
        self.size_bytes = 0
        self.reservation = Reservation(buffers)
        self._buffers = buffers
        self._bytes_max = buffers.bytes_max
        self._may_exceed = False

    def allow_excess_for_pop(self) -> None:
        """Prepare for a pop by letting the next answers exceed the node's memory limit.

        Refusing a pop's answer for lack of memory would lose the popped element.

        Raises:
            Overloaded: the limit is exceeded already, so the pop must not begin.
        """
        if self._buffers.output_bytes > self._bytes_max:
            raise self._buffers.overload_error()
        self._may_exceed = True

    def add(self, size_bytes: int) -> None:
        """Account for `size_bytes` more.

        Raises:
            BadRequest: this connection's answers alone would exceed the limit.
            Overloaded: the answers of other connections use too much memory.
        """
        total_bytes = self.size_bytes + size_bytes
        if total_bytes > UNCHARGED_BYTES_MAX:
            if total_bytes > self._bytes_max:
                raise BadRequest(
                    f"the responses would exceed {self._bytes_max} bytes; request less data at a"
                    " time"
                )
            if not self.reservation.try_output(total_bytes, may_exceed=self._may_exceed):
                raise self._buffers.overload_error()
        self.size_bytes = total_bytes

    def shrink_to(self, size_bytes: int) -> None:
        """Release all memory above `size_bytes`."""
        self.size_bytes = min(self.size_bytes, size_bytes)
        if self.reservation.output_bytes > size_bytes:
            self.reservation.resize_output(size_bytes)

    def release(self) -> None:
        """Release the whole reservation."""
        self._may_exceed = False
        self.shrink_to(0)
