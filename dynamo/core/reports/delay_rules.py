"""Health rules that attribute delays to a disk or to the network."""

from collections.abc import Collection, Iterator
from statistics import median_low
from typing import Final

from dynamo.core.cluster.lag import DELAY_RATIO_MAX
from dynamo.core.ids import NodeId
from dynamo.core.reports.health_summary import Finding, FindingKind, HealthSummary, Severity
from dynamo.core.reports.node_health import NOTABLE_DELAY_MS
from dynamo.core.reports.node_rules import is_slow
from dynamo.core.reports.wording import list_nodes

_CAN_WAIT: Final = "Yes, but some requests are slower."

_WRITES_MIN: Final = 20
"""With fewer current writes in the cluster, a disk's latest flush may be long past."""


def slow_disk_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report the slow disks of slow nodes, and disks that are much slower than the others."""
    delays_ms = {
        node: local_health.disk_delay_ms
        for node, local_health in seen.vitals.items()
        if local_health.disk_delay_ms
    }
    suspects = {node.node for node in seen.situation.nodes if node.is_lagging or is_slow(node)}
    if (
        seen.sum_over_nodes(lambda local_health: local_health.current_counts.node_puts)
        >= _WRITES_MIN
    ):
        usual_ms = median_low(local_health.disk_delay_ms for local_health in seen.vitals.values())
        suspects |= {node for node in delays_ms if delays_ms[node] > DELAY_RATIO_MAX * usual_ms}
    if slow := {node for node in suspects if delays_ms.get(node, 0) > NOTABLE_DELAY_MS}:
        yield Finding(
            Severity.WARN,
            "A disk is slow",
            f"The disk on {list_nodes(slow)} is slow: a flush or read takes up to"
            f" {max(delays_ms[node] for node in slow):,.0f} ms.",
            _CAN_WAIT,
            f"Check the disk on {list_nodes(slow)}, and other processes that use it.",
        ).about(FindingKind.SLOW_DISK, slow)


def slow_link_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report long round trips, except those of nodes that are too busy to respond promptly."""
    busy = seen.nodes_where(
        lambda local_health: local_health.is_saturated or local_health.current_counts.http_shed
    )
    round_trips_ms = {
        (node, peer): round_trip_ms
        for node, local_health in seen.vitals.items()
        for peer, round_trip_ms in local_health.slow_round_trips_ms.items()
        if busy.isdisjoint((node, peer))
    }
    if round_trips_ms:
        place = locate_links(round_trips_ms)
        yield Finding(
            Severity.WARN,
            "The network is slow",
            f"The network {place} is slow: a round trip takes up to"
            f" {max(round_trips_ms.values()):,.0f} ms.",
            _CAN_WAIT,
            f"Check the network {place}.",
        ).about(FindingKind.SLOW_LINK, {node for link in round_trips_ms for node in link})


def locate_links(links: Collection[tuple[NodeId, NodeId]]) -> str:
    """A phrase that says where links are, such as "between n3 and its peers"."""
    ends = {node for link in links for node in link}
    shared = ends.intersection(*links)
    if len(shared) == 1:
        return f"between {min(shared)} and its peers"
    return f"between {list_nodes(ends)}"
