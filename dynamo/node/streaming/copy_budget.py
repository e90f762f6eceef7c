"""Sets the rate and page size of partition copies, on both the source and the receiver.

A copy that restores a lost replica has a minimum rate, because a further failure would cost more
than slow requests do. Both sides recognise such a copy from the placement: either its partition is
not moving, so a node is rebuilding a lost disk, or the partition has too few live replicas.
"""

import asyncio
from typing import Final

from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.streaming.state_puller import PAUSE_S_MAX, UNIT_BYTES
from dynamo.rpc.messages.chunks import TransferKind

PARTITIONS_AT_ONCE: Final = 3
"""The usual count of concurrent partition copies (`pipeline.py`). Each has one page in memory."""

PAGE_BYTES_MAX: Final = 2**20
"""The page size on an idle node. Merging such a page takes the event loop up to 5 ms."""

BUSY_PAGE_BYTES_MAX: Final = 256 * 1024
"""The page size while the node serves clients. Merging such a page takes about 1 ms."""

PAGE_BYTES_MIN: Final = 64 * 1024
"""The page size at the pacer's lowest rates, and the smallest that a source sends."""

_HEADROOM: Final = 1.5
"""The factor by which a page is larger than the minimum copy rate would need.

A copy also spends round trips on comparing keys.
"""


class CopyBudget:
    """Derives the page sizes and pauses of partition copies from the pacer."""

    def __init__(self, ctx: NodeContext, view: ClusterView) -> None:
        self._view = view
        self._pacer = ctx.pacer
        self._rebuild_rate_min = ctx.config.refill_bytes_per_s_min / UNIT_BYTES

    @property
    def has_clients(self) -> bool:
        """Whether there is enough client traffic to notice a blocked event loop."""
        return not self._pacer.is_load_light

    def page_bytes(self, partition: int, *, needed_bytes: float = 0.0) -> int:
        """The size limit for the next page of a partition copy.

        A copy that restores a lost replica may use `needed_bytes`, to keep its minimum rate.
        """
        rate_min = self._rate_min(partition)
        burst_bytes = self._pacer.burst_units(rate_min) * UNIT_BYTES
        size_bytes = min(burst_bytes, BUSY_PAGE_BYTES_MAX) if self.has_clients else burst_bytes
        return int(min(max(size_bytes, needed_bytes if rate_min else 0), PAGE_BYTES_MAX))

    def min_rate_page_bytes(self, round_trip_s: float) -> float:
        """The page size with which copies reach their minimum rate, at `round_trip_s` per page."""
        return _HEADROOM * self._rebuild_rate_min * UNIT_BYTES * round_trip_s / PARTITIONS_AT_ONCE

    def charge_and_get_pause_ms(self, partition: int, units: float) -> int:
        """Charge a copied page to the pacer. Returns how long to wait before the next page."""
        return self._pacer.charge_copy_get_pause_ms(units, self._rate_min(partition))

    async def charge_page_and_pause(self, partition: int, units: float, asked_ms: int) -> None:
        """Count a received page as background work, and sleep before the next one.

        The pause is what this node's pacer asks for, or the source's `asked_ms` if that is longer.
        """
        if pause_ms := max(self.charge_and_get_pause_ms(partition, units), asked_ms):
            await asyncio.sleep(min(pause_ms / 1000, PAUSE_S_MAX))

    def transfer_kind_of(self, partition: int) -> TransferKind:
        """Which rate limit applies to copying this partition: a rebuild's or a rebalance's."""
        return TransferKind.REBUILD if self.restores_lost_replica(partition) else TransferKind.MOVE

    def _rate_min(self, partition: int) -> float:
        return self._rebuild_rate_min if self.restores_lost_replica(partition) else 0.0

    def restores_lost_replica(self, partition: int) -> bool:
        """Whether a copy of this partition restores a lost replica."""
        if not self._view.ring.is_moving(partition):
            return True
        placement = self._view.placement
        live = set(placement.replicas[partition]) - placement.departed_members
        is_resized = partition in placement.resizing
        return len(live) < len((placement.replicas if is_resized else placement.targets)[partition])
