"""The verdict: whether data is safe, whether that can wait, and what to do.

The console and `dynamo status` both show what `judge_health` returns. Each rule looks for one kind
of trouble. The cause of the most urgent finding becomes the verdict's headline, and the other
findings follow it, so none hides another.
"""

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.reports import (
    delay_rules,
    node_rules,
    quorum_rules,
    region_rules,
    replica_rules,
    request_rules,
    transfer_rules,
)
from dynamo.core.reports.causes import group_by_cause
from dynamo.core.reports.health_summary import Finding, HealthSummary, Severity
from dynamo.core.reports.metadata_limits import metadata_limit_findings
from dynamo.core.reports.node_health import ClusterHealthInput, MoveSummary, NodeHealth
from dynamo.core.reports.quorum_rules import QuorumOutlook
from dynamo.core.reports.stale_reads import StaleReads, stale_reads_in_cluster
from dynamo.core.reports.wording import list_nodes, pluralize


class Verdict(Finding, frozen=True, kw_only=True):
    """The cluster's health status: the cause of the most urgent finding, and any others.

    Attributes:
        clients: A sentence that states whether clients are affected.
        next_failure: The effect on clients if one more machine fails.
        also: The other findings, grouped by cause, with the most urgent group first.
        unknown: What could not be determined because nodes did not respond, or empty if all nodes
            responded.
        live: The number of partitions with 0, 1, ... live replicas, up to the default `n_val`.
        away: The members that none of the responding nodes can reach.
        troubles: The nodes that are running but degraded, each with a short description.
        removable: The node that is down, if it is the only one and all of its partitions have
            another live replica.
        stale_reads: Whether pending hints can cause stale reads. Null if no hint is known to be
            pending.
    """

    clients: str
    next_failure: str = ""
    also: Sequence[Finding]
    unknown: str
    live: Sequence[int]
    away: Sequence[NodeId]
    troubles: Mapping[NodeId, str]
    removable: NodeId | None
    stale_reads: StaleReads | None = None


class Health(Struct, frozen=True, kw_only=True):
    """The cluster's health status, and the node reports on which it is based.

    Attributes:
        node: The responding node.
        at_ms: The responding node's wall-clock time after it collected the other nodes' reports.
        epoch: The epoch of the responding node's placement.
        level: The cluster's feature level.
        can_upgrade: Whether all members support a higher feature level, which
            `dynamo cluster upgrade` enables.
        quorum_unit: What quorums count: `node`, `machine`, or `machine_pending` while earlier
            writes may still be on one machine.
    """

    node: NodeId
    cluster: str
    at_ms: int
    epoch: int
    level: int
    can_upgrade: bool = False
    quorum_unit: str = "node"
    verdict: Verdict
    nodes: Sequence[NodeHealth]
    moving: MoveSummary


def _status_findings(seen: HealthSummary, outlook: QuorumOutlook) -> list[Finding]:
    """The findings that determine the health status, most severe first."""
    is_failing = request_rules.unavailable_fraction(seen) > request_rules.NOTICED_FRACTION
    # This order decides between equally severe findings.
    findings = [
        *node_rules.expired_certificate_findings(seen),
        *replica_rules.missing_replica_findings(seen, outlook),
        *replica_rules.shared_machine_findings(seen),
        *node_rules.disk_findings(seen),
        *node_rules.expired_key_findings(seen),
        *node_rules.duplicate_node_findings(seen),
        *node_rules.membership_conflict_findings(seen),
        *node_rules.link_findings(seen),
        *quorum_rules.unmet_quorum_findings(outlook),
        *quorum_rules.invalid_quorum_findings(seen, affects_readiness=True),
        *node_rules.blocked_transaction_findings(seen),
        *node_rules.slow_node_findings(seen),
        *node_rules.silent_node_findings(seen),
        *node_rules.not_serving_findings(seen),
        *node_rules.clock_findings(seen),
        *node_rules.certificate_findings(seen),
        *metadata_limit_findings(seen),
        *region_rules.region_findings(seen),
        *replica_rules.rebuild_rate_findings(seen),
        *replica_rules.rebalance_findings(seen),
        *(request_rules.failed_request_findings(seen) if is_failing else ()),
        *replica_rules.handoff_findings(seen),
    ]
    findings.sort(key=lambda finding: list(Severity).index(finding.tone))
    return findings or [replica_rules.healthy_finding(seen)]


def _advisory_findings(seen: HealthSummary, outlook: QuorumOutlook) -> Iterator[Finding]:
    """The findings that are listed, and can explain others, but never worsen the health status.

    Otherwise they would block a rolling restart, which waits for a good status.
    """
    yield from delay_rules.slow_disk_findings(seen)
    yield from transfer_rules.stalled_handoff_findings(seen)
    yield from transfer_rules.full_link_findings(seen)
    yield from delay_rules.slow_link_findings(seen)
    yield from quorum_rules.invalid_quorum_findings(seen, affects_readiness=False)
    if request_rules.unavailable_fraction(seen) <= request_rules.NOTICED_FRACTION:
        yield from request_rules.failed_request_findings(seen)
    yield from request_rules.server_error_findings(seen)
    yield from request_rules.saturation_findings(seen)
    yield from request_rules.refused_command_findings(seen)
    if not outlook.now:  # otherwise the next request would fail again
        yield from request_rules.past_request_failure_findings(seen)
    yield from node_rules.past_disk_failure_findings(seen)


def judge_health(situation: ClusterHealthInput) -> Verdict:
    """The verdict on a cluster."""
    seen = HealthSummary(situation)
    outlook = QuorumOutlook(seen)
    findings = _status_findings(seen, outlook)
    first = findings[0]
    cause, *also = (
        finding
        for incident in group_by_cause([*findings, *_advisory_findings(seen, outlook)])
        for finding in (incident.cause, *incident.consequences)
    )
    warning = next((finding for finding in also if finding.tone is not Severity.OK), None)
    if warning and cause.tone is Severity.OK:
        # The status stays good, but must not claim that there is nothing to fix.
        first = replace(first, can_wait=warning.can_wait)
        cause = replace(cause, to_do=warning.to_do)
    pressing = next((finding for finding in findings if finding.presses), first)
    silent = [health.node for health in situation.nodes if health.vitals is None]
    down = [
        health.node
        for health in situation.nodes
        if health.opinion == "down" and health.node in seen.away
    ]
    is_removable = (
        len(down) == len(seen.away) == 1 and seen.fewest_replicas and len(situation.nodes) > 2
    )
    return Verdict(
        tone=first.tone,
        meaning=first.meaning,
        sentence=cause.sentence,
        can_wait=first.can_wait if pressing is first else f"No: {pressing.sentence}",
        to_do=cause.to_do,
        condition=cause.condition,
        nodes=cause.nodes,
        presses=pressing.presses,
        clients=_effect_on_clients(seen, outlook),
        next_failure=quorum_rules.describe_next_failure(seen, outlook),
        also=also,
        unknown=f"Request, hint and disk statistics are unavailable for {list_nodes(silent)}."
        if silent
        else "",
        live=[seen.live[situation.n_val][replicas] for replicas in range(situation.n_val + 1)],
        away=sorted(seen.away),
        troubles={
            health.node: word
            for health in situation.nodes
            if (word := node_rules.worst_problem(health))
        },
        removable=down[0] if is_removable else None,
        stale_reads=stale_reads_in_cluster(situation.nodes),
    )


def _effect_on_clients(seen: HealthSummary, outlook: QuorumOutlook) -> str:
    requests = seen.sum_over_nodes(lambda local_health: local_health.recent.requests)
    failed = seen.sum_over_nodes(lambda local_health: local_health.recent.failed_requests)
    counted = f"{failed:,} of {pluralize(requests, 'request')} failed {node_rules.LATELY}."
    if expired := node_rules.nodes_with_expired_certificate(seen):
        return f"Yes: {list_nodes(expired)} cannot be reached over TLS."
    if any(quorums.affects_readiness for quorums in seen.situation.invalid_quorums):
        return "Yes: requests that use the invalid default quorums are rejected."
    missed = 'stand-ins may return "not found" for keys that exist'
    listings = quorum_rules.describe_failing_listings(seen)
    also = listings and f" All {listings} fail."
    if outlook.now and outlook.working:
        message = f"Partly: {outlook.working} succeed, but {outlook.now} fail."
        return message + also if seen.fewest_replicas else f"{message} In addition, {missed}.{also}"
    if outlook.now:
        return f"Yes: {outlook.now} fail.{also}"
    if seen.failing_fraction > request_rules.NOTICED_FRACTION:
        return f"Yes: {counted}{also}"
    if not seen.fewest_replicas:
        return f"Possibly: {missed}. {counted}{also}"
    if listings:
        return f"Partly: requests for single keys meet their quorums, but {listings} fail."
    if not requests:
        return f"Quorums can be met, but there were no requests {node_rules.LATELY}."
    if any(map(node_rules.is_slow, seen.situation.nodes)):
        return f"Some requests are slower; {counted}"
    if failed:
        return f"Minimally: {counted}" if seen.failing_fraction else f"Not any more, but {counted}"
    return f"Not on the other nodes: {counted}" if seen.away else f"No: {counted}"
