"""The memory of the large requests that a node has received, over either protocol.

A request is charged from its first byte to its last, in up to three overlapping stages:

    input    its body, from its arrival until the response is sent      `buffers.py`
    output   its response, from before the read until it is sent        `buffers.py`
    work     the copies for the replicas, until the last has replied    `work_queue.py`

Clients set the pace of input and output, which can take minutes but need only one copy of a value.
Work is brief, but needs several copies on every replica. Each stage therefore has its own part of
the budget. A request waits for them in the order above, so requests cannot deadlock.

Small requests are not charged, since admission control bounds their number.
"""

from typing import Final, Self

from dynamo.api.memory.buffers import ClientBuffers
from dynamo.api.memory.work_queue import WorkQueue
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.settings.schema import NodeConfig

_LARGEST_OBJECTS_MIN: Final = 4
_WORK_BYTES_MIN: Final = 20 * 2**20
_USUAL_REPLICAS: Final = 3


class MemoryBudget:
    """Limits the memory of large requests."""

    def __init__(self, buffer_bytes_max: int, work_bytes_max: int) -> None:
        """`buffer_bytes_max` applies to the input, and again to the output."""
        self.work = WorkQueue(work_bytes_max, max(buffer_bytes_max // 2, 4 * work_bytes_max))
        self.buffers = ClientBuffers(buffer_bytes_max, self.work.queued_upload_bytes)
        self.work.on_dequeued = self.buffers.wake_waiters

    @classmethod
    def for_settings(cls, config: NodeConfig) -> Self:
        """The budget of a node. A replica's disk queue takes the work of three such nodes."""
        return cls(
            max(config.queued_bytes_max, _LARGEST_OBJECTS_MIN * config.object_bytes_max),
            max(config.queued_bytes_max // _USUAL_REPLICAS, _WORK_BYTES_MIN),
        )

    @property
    def reserved_bytes(self) -> int:
        """The bytes of all stages; 0 once no large request is in flight."""
        return self.buffers.input_bytes + self.buffers.output_bytes + self.work.reserved_bytes

    @property
    def waiting_count(self) -> int:
        """The number of requests that are waiting for memory."""
        return self.buffers.waiting_count + self.work.waiting_count

    def metrics(self) -> list[Metric]:
        """The budget's gauges and counters."""
        return [
            Gauge(
                "request_memory_bytes",
                "memory reserved by large requests in flight",
                lambda: self.reserved_bytes,
            ),
            Gauge(
                "requests_waiting_for_memory",
                "large requests currently waiting for memory",
                lambda: self.waiting_count,
            ),
            CounterMetric(
                "stalled_clients_disconnected",
                "stalled clients disconnected because other requests needed their memory",
                lambda: self.buffers.disconnected_count,
            ),
        ]
