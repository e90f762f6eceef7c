"""Measures how much of each limit on cluster metadata is used."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from dynamo.core.buckets.property_registry import CHANGED_BUCKETS_MAX, REGISTRY_BYTES_MAX, TYPES_MAX
from dynamo.core.regions.region_config import NAME, REGION_CONFIG_BYTES_MAX
from dynamo.core.reports.metadata_limits import WARNING_PERCENT, MetadataLimit
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part


def _region_history_usage(view: ClusterView) -> float:
    record = view.gossip_records.get(NAME)
    return len(record.body) / REGION_CONFIG_BYTES_MAX if record else 0


_USAGE: Final[Mapping[MetadataLimit, Callable[[ClusterView], float]]] = {
    MetadataLimit.FLUSHED_BUCKETS: lambda view: (
        len(view.generations.known) / view.generations.flushed_max
    ),
    MetadataLimit.REMEMBERED_BUCKETS: lambda view: (
        len(view.properties.remembered) / view.properties.remembered_max
    ),
    MetadataLimit.CUSTOM_BUCKETS: lambda view: (
        view.properties.custom_bucket_count() / CHANGED_BUCKETS_MAX
    ),
    MetadataLimit.PROPERTY_SIZE: lambda view: view.properties.size_bytes / REGISTRY_BYTES_MAX,
    MetadataLimit.BUCKET_TYPES: lambda view: view.properties.created_type_count() / TYPES_MAX,
    MetadataLimit.USERNAMES: lambda view: view.users.name_usage(),
    MetadataLimit.GRANTS: lambda view: view.users.grant_usage(),
    MetadataLimit.REVOKED_GRANTS: lambda view: view.users.history_usage(),
    MetadataLimit.CHANNEL_PREFIXES: lambda view: view.regions.channels.prefix_usage(),
    MetadataLimit.REGION_HISTORY: _region_history_usage,
}


def near_limits(view: ClusterView) -> dict[str, int]:
    """The limits that are nearly reached, each with the percentage that is used."""
    used = {limit.name.lower(): int(100 * usage(view)) for limit, usage in _USAGE.items()}
    return {name: percent for name, percent in used.items() if percent >= WARNING_PERCENT}


class LimitGauges(Part):
    """Provides a metric for each limit."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                limit.metric,
                f"used fraction of the limit on {limit.subject}",
                partial(usage, self._view),
            )
            for limit, usage in _USAGE.items()
        ]
