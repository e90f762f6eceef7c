"""Health rules about slow links and stalled handoff. `dynamo hints` uses the same sentences."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from dynamo.core.ids import NodeId
from dynamo.core.reports.delay_rules import locate_links
from dynamo.core.reports.health_summary import Finding, FindingKind, HealthSummary, Severity
from dynamo.core.reports.local_copies import KeptHints, StallCause
from dynamo.core.reports.node_rules import cannot_store
from dynamo.core.reports.slow_links import SlowLink
from dynamo.core.reports.wording import format_duration, format_speed, list_nodes

_LinksByEnds = Mapping[tuple[NodeId, NodeId], SlowLink]

_UNKNOWN_TIME: Final = "the time left is unknown"


class _Explanation(NamedTuple):
    """Templates in which `{holders}` and `{targets}` stand for the nodes involved."""

    reason: str
    remedy: str


_UNKNOWN_CAUSE: Final = _Explanation(
    "the cause is unknown", "Check the load and the log of {holders}."
)
_EXPLANATIONS: Final[Mapping[str | None, _Explanation]] = {
    StallCause.HANDOFF_DISABLED: _Explanation(
        "hinted handoff is disabled", "Enable `hinted_handoff` on {holders}."
    ),
    StallCause.REJECTED: _Explanation(
        "the hints are rejected", "See the log of {holders} for the reason."
    ),
    StallCause.NO_REPLY: _Explanation(
        "the hints time out or meet an overloaded node",
        "Check the network, load and disk of {targets}.",
    ),
    StallCause.PRIMARIES_UNREACHABLE: _Explanation(
        "the keys have moved, and some of their new primaries are unreachable",
        "Start or remove the nodes that are down.",
    ),
}


def stall_findings(hints_by_holder: Mapping[NodeId, Sequence[KeptHints]]) -> Iterator[Finding]:
    """One finding for each cause of stalled deliveries."""
    stalls = defaultdict[_Explanation, list[tuple[NodeId, KeptHints]]](list)
    for holder, rows in hints_by_holder.items():
        for kept in rows:
            if kept.is_stalled:
                stalls[_EXPLANATIONS.get(kept.stall_cause, _UNKNOWN_CAUSE)].append((holder, kept))
    for explanation, stalled in stalls.items():
        holders = list_nodes({holder for holder, _ in stalled})
        targets = {kept.target for _, kept in stalled}
        longest_s = max(kept.stalled_s for _, kept in stalled)
        duration = f" for {format_duration(longest_s)}" if longest_s else ""
        yield Finding(
            Severity.WARN,
            "Hinted handoff has stalled",
            f"Delivery from {holders} to {list_nodes(targets)} has stalled{duration}:"
            f" {explanation.reason}.",
            "Yes, but some replicas are missing writes.",
            explanation.remedy.format(holders=holders, targets=list_nodes(targets)),
        ).about(FindingKind.HINTS_STALLED, targets)


def stalled_handoff_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report stalled deliveries, except to the nodes whose disks explain them."""
    unable = seen.nodes_where(cannot_store)
    return stall_findings(
        {
            node: [kept for kept in local_health.hints if kept.target not in unable]
            for node, local_health in seen.vitals.items()
        }
    )


def describe_slow_links(links: _LinksByEnds, time_left: str = "") -> str:
    """A sentence with the links' speed and `time_left`, which defaults to their own estimate."""
    time_left = time_left or _time_for_known_bytes(links)
    return f"{_subject(links, 'is', 'are')} slow: repair runs at {_speeds(links)}; {time_left}."


def full_link_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report the links that limit repair, or else those that did so recently."""
    links = {
        (node, link.peer): link
        for node, local_health in seen.vitals.items()
        for link in local_health.slow_links
    }
    if busy := {ends: link for ends, link in links.items() if link.is_busy}:
        yield Finding(
            Severity.WARN,
            "A slow link limits repair",
            describe_slow_links(busy, _time_left(seen, busy)),
            "Yes, but requests with large values may time out.",
            f"Wait for repair to finish, or add bandwidth {locate_links(busy)}.",
        ).about(FindingKind.LINK_FULL, {node for ends in busy for node in ends})
    elif links:
        yield Finding(
            Severity.OK,
            "A link was slow",
            f"{_subject(links, 'was', 'were')} slow in the last 5 minutes: repair ran at"
            f" {_speeds(links)}.",
            "Yes.",
            "Nothing.",
        )


def _subject(links: _LinksByEnds, singular: str, plural: str) -> str:
    if len(set(map(frozenset, links))) == 1:
        return f"The link {locate_links(links)} {singular}"
    return f"The links {locate_links(links)} {plural}"


def _speeds(links: _LinksByEnds) -> str:
    speeds = sorted(link.bytes_per_s for link in links.values())
    lowest = format_speed(speeds[0])
    highest = format_speed(speeds[-1])
    text = lowest if lowest == highest else f"{lowest} to {highest}"
    return text if len(speeds) == 1 else f"{text} per node"


def _time_left(seen: HealthSummary, links: _LinksByEnds) -> str:
    """A rebuild or rebalance knows what it has yet to send, so its own estimate comes first."""
    nodes = {node for ends in links for node in ends}
    if unable := nodes.intersection(seen.nodes_where(cannot_store)):
        return f"{_UNKNOWN_TIME}, because {list_nodes(unable)} cannot store writes"
    if rebuilt := nodes & seen.rebuilding:
        estimates_s = [seen.vitals[node].refill_left_s for node in rebuilt]
        return _time_for_job(f"the rebuild of {list_nodes(rebuilt)}", estimates_s)
    if seen.situation.moving.partitions:
        return _time_for_job("rebalancing", [seen.situation.moving.left_s])
    hinted = {
        (node, kept.target)
        for node, local_health in seen.vitals.items()
        for kept in local_health.hints
        if kept.hints
    }
    longest_s = max(link.left_s or 0 for link in links.values())
    if longest_s and hinted.isdisjoint(links):
        duration = format_duration(longest_s)
        return f"the running transfers need about {duration}, but the total time is unknown"
    return _time_for_known_bytes(links)


def _time_for_job(job: str, estimates_s: Sequence[float | None]) -> str:
    if not all(estimates_s):
        return f"the time left for {job} is unknown"
    return f"about {format_duration(max(filter(None, estimates_s)))} left for {job}"


def _time_for_known_bytes(links: _LinksByEnds) -> str:
    estimates_s = [link.left_s for link in links.values() if link.left_bytes]
    if not estimates_s or not all(estimates_s):
        return _UNKNOWN_TIME
    return f"about {format_duration(max(filter(None, estimates_s)))} left"
