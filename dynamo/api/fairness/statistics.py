"""Reports waiting, delayed and rejected requests.

Clients choose bucket names, so metrics are labelled only with the kind of request. The Traffic
report names the workloads.
"""

from collections.abc import Callable, Mapping

from dynamo.api.fairness.scheduler import FairScheduler
from dynamo.api.fairness.workloads import RequestKind, WorkloadName
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.node.reports.traffic_log import TrafficLog
from dynamo.node.reports.workload_tallies import WorkloadKey


class AdmissionStatistics:
    """Counts the effects of admission control on one node."""

    def __init__(self, scheduler: FairScheduler, traffic: TrafficLog) -> None:
        self._scheduler = scheduler
        self._traffic = traffic
        self._rejected = _zero_by_kind()
        self._delayed = _zero_by_kind()
        self._waited_s = _zero_by_kind()
        traffic.read_queue_lengths = self._queue_lengths

    def record_rejection(self, name: WorkloadName) -> None:
        """Count a request that was rejected because of its workload."""
        self._rejected[name[0]] += 1
        self._traffic.record_rejection(name)

    def record_delay(self, name: WorkloadName, delay_s: float) -> None:
        """Count a request that was delayed in favour of other workloads."""
        self._delayed[name[0]] += 1
        self._waited_s[name[0]] += delay_s
        self._traffic.record_delay(name, delay_s)

    def metrics(self) -> list[Metric]:
        """The current queues, and the totals since the node started."""
        return [
            _metric_by_kind(
                Gauge, "admission_waiting", "client requests that are queued now", self._waiting
            ),
            _metric_by_kind(
                CounterMetric,
                "admission_delayed",
                "client requests queued or slowed down in favour of other workloads",
                lambda: self._delayed,
            ),
            _metric_by_kind(
                CounterMetric,
                "admission_wait_seconds",
                "time for which client requests were queued or slowed down",
                lambda: self._waited_s,
            ),
            _metric_by_kind(
                CounterMetric,
                "admission_rejected",
                "client requests rejected by admission control",
                lambda: self._rejected,
            ),
        ]

    def _queue_lengths(self) -> dict[WorkloadKey, int]:
        workloads = self._scheduler.workloads.values()
        return {workload.name: len(workload.waiting) for workload in workloads if workload.waiting}

    def _waiting(self) -> dict[str, float]:
        waiting = _zero_by_kind()
        for name, length in self._queue_lengths().items():
            waiting[name[0]] += length
        return waiting


def _zero_by_kind() -> dict[str, float]:
    return {kind.value: 0 for kind in RequestKind}


def _metric_by_kind(
    metric_type: type[CounterMetric] | type[Gauge],
    name: str,
    description: str,
    read: Callable[[], Mapping[str, float]],
) -> Metric:
    return metric_type(name, f"{description}, by `kind`", lambda: sum(read().values()), read)
