"""All metrics of a node, and the report of them that has the names of Riak's `/stats`."""

import os
import sys
from collections import Counter
from collections.abc import Sequence
from importlib.metadata import version
from typing import Final

from dynamo.core.cluster.ring import Ring
from dynamo.core.support.metrics import Metric, values_by_name
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.links import PeerLinks
from dynamo.node.reports.last_minute import LastMinuteCounts
from dynamo.node.reports.machine import machine_metrics
from dynamo.node.reports.recorder import MetricsRecorder
from dynamo.version import VERSION

RIAK_VERSION = "3.0.16"
"""The Riak release with this interface. Clients choose features by it."""

_LAST_MINUTE_COUNTS: Final = frozenset(
    {"vnode_gets", "vnode_puts", "read_repairs", "node_get_fsm_rejected", "node_put_fsm_rejected"}
)
"""Counts that `/stats` also shows for the last minute. The node itself counts the last minute of
the requests that it coordinates (`Stats.recent_counts`)."""

_UNUSED_RIAK_METRICS: Final = dict.fromkeys(
    (
        "index_fsm_active",
        "pbc_active",
        "pbc_connects",
        "pbc_connects_total",
        "postcommit_fail",
        "precommit_fail",
        "skipped_read_repairs",
        "skipped_read_repairs_total",
        "vnode_counter_update",
        "vnode_counter_update_total",
        "vnode_index_reads",
        "vnode_index_reads_total",
        "vnode_index_writes",
        "vnode_index_writes_total",
        "vnode_map_update",
        "vnode_map_update_total",
        "vnode_set_update",
        "vnode_set_update_total",
    ),
    0,
)
"""Riak's metrics for what does not exist here, so that charts show 0 instead of a gap."""

_VERSIONS: Final = {
    "riak_api_version": RIAK_VERSION,
    "riak_core_version": RIAK_VERSION,
    "riak_kv_version": RIAK_VERSION,
    "dynamo_version": VERSION,
    **{f"{name}_version": version(name) for name in ("aiohttp", "httptools", "lmdb")},
    "python_version": sys.version.partition(" ")[0],
}


class Statistics:
    """The metrics of a node's parts and of its front ends.

    Attributes:
        metrics: all of them.
        last_minute: its `take_sample` must be called at least once a second.
    """

    def __init__(
        self, ctx: NodeContext, view: ClusterView, links: PeerLinks, recorder: MetricsRecorder
    ) -> None:
        self.metrics: list[Metric] = []
        self.last_minute = LastMinuteCounts((), _LAST_MINUTE_COUNTS)
        self._view = view
        self._links = links
        self._stats = ctx.stats
        self._recorder = recorder
        self._data_dir = ctx.config.data_dir
        self._cached_ownership: tuple[Ring, str] | None = None

    def add(self, metrics: Sequence[Metric]) -> None:
        """Add metrics, before the node serves."""
        self.metrics += metrics
        self.last_minute = LastMinuteCounts(self.metrics, _LAST_MINUTE_COUNTS)
        self._recorder.register_metrics(metrics)

    def read(self) -> dict[str, object]:
        """All metrics now, by their names in `/stats`."""
        view = self._view
        return {
            **_UNUSED_RIAK_METRICS,
            **values_by_name(self.metrics),
            **self._stats.recent_counts(),
            **self.last_minute.increases(),
            **machine_metrics(self._data_dir),
            **_VERSIONS,
            "os_pid": os.getpid(),
            "nodename": view.me,
            "ring_members": [holder.node_id for holder in view.membership.partition_holders()],
            "connected_nodes": sorted(self._links.peers.connected_peers),
            "ring_creation_size": view.ring.partitions,
            "ring_ownership": self._ownership(),
            "storage_backend": "lmdb",
        }

    def _ownership(self) -> str:
        """Riak's `ring_ownership`: partitions per owner, as an Erlang term. Cached per ring."""
        ring = self._view.ring
        if self._cached_ownership is None or self._cached_ownership[0] is not ring:
            owned = sorted(Counter(ring.owners()).items())
            terms = ",".join(f"{{'{node}',{partitions}}}" for node, partitions in owned)
            self._cached_ownership = (ring, f"[{terms}]")
        return self._cached_ownership[1]
