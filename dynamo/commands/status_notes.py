"""The notes of `dynamo status` that add up counts from all nodes. They do not affect `--check`."""

from collections.abc import Iterator, Mapping

from rich.filesize import decimal

from dynamo.core.ids import NodeId
from dynamo.core.reports.node_health import RESTARTS_KEPT_H, LocalHealthReport
from dynamo.core.reports.stale_reads import StaleReads
from dynamo.core.reports.wording import format_duration, list_nodes, pluralize


def restart_notes(reports: Mapping[NodeId, LocalHealthReport]) -> Iterator[str]:
    """The recent unplanned restarts, in one line however many nodes had them."""
    restarted = {node: report for node, report in reports.items() if report.unplanned_restarts}
    if not restarted:
        return
    count = sum(report.unplanned_restarts for report in restarted.values())
    age_s, latest = min(
        (report.unplanned_restart_age_s, node) for node, report in restarted.items()
    )
    yield (
        f"{pluralize(count, 'unplanned restart')} of {list_nodes(restarted)} in"
        f" {RESTARTS_KEPT_H} h, last {format_duration(age_s)} ago; see the log of {latest}"
    )


def stale_read_notes(stale_reads: StaleReads | None) -> Iterator[str]:
    """Whether pending hints can cause stale reads, and the remedy, in one line."""
    if stale_reads is not None:
        yield f"{stale_reads.sentence} {stale_reads.to_do}".rstrip()


def expired_key_notes(reports: Mapping[NodeId, LocalHealthReport]) -> Iterator[str]:
    """The expired keys whose collection is blocked.

    The total counts replicas, because the reports do not show which keys the nodes have in common.
    """
    blocked = {node: report.expired for node, report in reports.items() if report.expired.obstacle}
    if not blocked:
        return
    count = sum(expired.keys for expired in blocked.values())
    size = decimal(sum(expired.size_bytes for expired in blocked.values()))
    largest = max(blocked, key=lambda node: blocked[node].size_bytes)
    obstacle = blocked[largest].obstacle
    if any(expired.obstacle != obstacle for expired in blocked.values()):
        obstacle = f"{obstacle} (seen from {largest})"
    amount = pluralize(count, "expired key")
    if len(blocked) > 1:
        amount = f"{count:,} replicas of expired keys"
    yield f"{amount} ({size}) awaiting collection on {list_nodes(blocked)}: {obstacle}"
