"""Notes when the faults of a simulated test began and ended, for its report."""

from collections.abc import Callable

from chaos.clusters.simulated import SimulatedCluster
from chaos.faults.fault import Fault
from chaos.testing.search.cases import FaultInterval


class FaultTimeline:
    """The faults of a simulated cluster over time. Change `cluster.faults`, then call a method.

    Attributes:
        intervals: when each fault so far began and ended.
        recoveries: for each call of `recover`, when it ended and how many hints were delivered.
    """

    def __init__(self, cluster: SimulatedCluster, clock_s: Callable[[], float]) -> None:
        self.cluster = cluster
        self.intervals: list[FaultInterval] = []
        self.recoveries: list[tuple[float, int]] = []
        self._clock_s = clock_s
        self._delivered_hint_count = 0

    def begin(self, fault: Fault) -> FaultInterval:
        """Add a fault, under the key `id(interval)`. Raises `SettingError` if it is invalid."""
        interval = FaultInterval(fault.resolve_nodes(self.cluster.nodes), self._clock_s())
        self.cluster.begin(fault, id(interval))
        self.intervals.append(interval)
        return interval

    async def apply(self) -> None:
        """Make links and nodes match the active faults."""
        self._end_intervals()
        await self.cluster.apply()

    async def wait_until_noticed(self) -> None:
        """Apply the faults, and wait until every node's failure detector reflects them."""
        await self.apply()
        await self.cluster.wait_until_noticed()

    async def wait_for_handoff(self) -> None:
        """Apply the faults, and wait until all hints for reachable nodes are delivered."""
        await self.apply()
        await self.cluster.wait_for_handoff()

    async def recover(self) -> None:
        """End all faults, and wait until the hints are delivered and all replicas are equal."""
        self.cluster.faults.end()
        self._end_intervals()
        await self.cluster.recover()
        delivered = self.cluster.count_delivered_hints()
        self.recoveries.append((self._clock_s(), delivered - self._delivered_hint_count))
        self._delivered_hint_count = delivered

    def _end_intervals(self) -> None:
        for interval in self.intervals:
            if id(interval) not in self.cluster.faults:
                interval.until_s = min(interval.until_s, self._clock_s())
