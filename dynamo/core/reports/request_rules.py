"""Health rules about client requests: failures, overload and rejected commands."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from dynamo.core.reports.health_summary import Finding, FindingKind, HealthSummary, Severity
from dynamo.core.reports.node_health import EventCounts
from dynamo.core.reports.node_rules import LATELY
from dynamo.core.reports.saturation_remedy import saturation_remedy
from dynamo.core.reports.wording import list_nodes, pluralize

NOTICED_FRACTION: Final = 0.001
ALARMING_FRACTION: Final = 0.05
"""The fractions of failed requests above which the verdict warns, and raises an alarm."""

_CAN_WAIT: Final = "Yes, but some clients are receiving errors."
_SEE_ERRORS: Final = "Run `dynamo top` to see the failed requests and their errors."


class _FailureKind(NamedTuple):
    count_in: Callable[[EventCounts], int]
    singular: str
    plural: str
    outcome: str


_FAILURES: Final[Mapping[FindingKind, _FailureKind]] = {
    FindingKind.QUORUM_FAILURES: _FailureKind(
        lambda counts: counts.quorum_failures, "request", "requests", "failed to reach a quorum"
    ),
    FindingKind.OVERLOAD: _FailureKind(
        lambda counts: counts.http_shed, "request was", "requests were", "rejected due to overload"
    ),
}


def unavailable_fraction(seen: HealthSummary) -> float:
    """The fraction of reads and writes that currently miss their quorum or are shed."""
    current = [
        replace(local_health.current_counts, server_errors=0)
        for local_health in seen.vitals.values()
    ]
    requests = sum(counts.requests for counts in current)
    return sum(counts.failed_requests for counts in current) / max(requests, 1)


def server_error_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report current server errors other than quorum failures and overload.

    A healthy cluster returns some, for example while a node starts, so they are only advisory.
    """
    if current := seen.sum_over_nodes(
        lambda local_health: local_health.current_counts.other_failures
    ):
        recent = seen.sum_over_nodes(lambda local_health: local_health.recent.other_failures)
        requests = pluralize(max(recent, current), "request")
        message = f"{requests} failed with a server error {LATELY}."
        finding = Finding(Severity.WARN, "Requests failed", message, _CAN_WAIT, _SEE_ERRORS)
        if nodes := seen.nodes_where(
            lambda local_health: local_health.current_counts.http_failures
        ):
            # No outage explains an internal error, so this finding is never a consequence.
            yield replace(finding, to_do=f"Check the log on {list_nodes(nodes)} for exceptions.")
        else:
            yield finding.about(FindingKind.OTHER_FAILURES)


def failed_request_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report quorum failures and overload, most frequent first. Their total sets the severity."""
    current = {
        condition: sum(
            kind.count_in(local_health.current_counts) for local_health in seen.vitals.values()
        )
        for condition, kind in _FAILURES.items()
    }
    if unavailable_fraction(seen) > ALARMING_FRACTION:
        tone = Severity.BAD
        can_wait = "No. Many clients are receiving errors."
    else:
        tone = Severity.WARN
        can_wait = _CAN_WAIT
    for condition in sorted(filter(current.get, current), key=current.__getitem__, reverse=True):
        kind = _FAILURES[condition]
        recent = sum(kind.count_in(local_health.recent) for local_health in seen.vitals.values())
        requests = pluralize(max(recent, current[condition]), kind.singular, kind.plural)
        message = f"{requests} {kind.outcome} {LATELY}."
        to_do = _SEE_ERRORS
        nodes = set()
        if condition is FindingKind.OVERLOAD:
            shedding = seen.nodes_where(lambda local_health: local_health.current_counts.http_shed)
            message = f"{message.removesuffix('.')}, most recently on {list_nodes(shedding)}."
            to_do = _overload_remedy(seen)
            nodes = seen.nodes_where(
                lambda local_health: (
                    local_health.is_saturated or local_health.current_counts.http_shed
                )
            )
        yield Finding(tone, "Requests failed", message, can_wait, to_do).about(condition, nodes)


def _overload_remedy(seen: HealthSummary) -> str:
    steps = "Reduce the request rate, distribute clients across all nodes, or add nodes."
    if saturated := seen.nodes_where(lambda local_health: local_health.is_saturated):
        steps = saturation_remedy(seen, saturated)
    if seen.nodes_where(lambda local_health: local_health.is_saturated_by_queues):
        return (
            "Run `dynamo top` to see which workload is waiting, and lower its concurrency. If it"
            f" must run faster, the cluster needs more capacity. {steps}"
        )
    return f"Run `dynamo top` to see whether one client or key causes the load. {steps}"


def past_request_failure_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report recent request failures that have ended."""
    failed = seen.sum_over_nodes(lambda local_health: local_health.recent.failed_requests)
    if failed and not seen.failing_fraction:
        yield Finding(
            Severity.OK,
            "Requests failed earlier",
            f"{pluralize(failed, 'request')} failed {LATELY}, but the failures have stopped.",
            "Yes. The failures have stopped.",
            "If you do not know the cause, run `dynamo top`.",
        )


def saturation_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report the nodes whose event loop lag has stayed high, or whose requests keep queueing."""
    nodes = seen.nodes_where(lambda local_health: local_health.is_saturated)
    if not nodes:
        return
    queueing = seen.nodes_where(lambda local_health: local_health.is_saturated_by_queues)
    sentences = []
    if lagging := nodes - queueing:
        lag_ms = max(seen.vitals[node].event_loop_lag_ms for node in lagging)
        sentences.append(
            f"CPU time is running short on {list_nodes(lagging)}, with a sustained event loop lag"
            f" of up to {lag_ms:,.0f} ms."
        )
    if queueing:
        sentences.append(
            f"Requests keep queueing on {list_nodes(queueing)}, because a workload needs more than"
            " its share of the capacity."
        )
    yield Finding(
        Severity.WARN,
        "Nodes are saturated",
        f"node-saturated: {' '.join(sentences)}",
        "Yes, but requests may be rejected if the load grows or a node fails.",
        _overload_remedy(seen),
    ).about(FindingKind.SATURATED, nodes)


def refused_command_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report Redis commands refused as unsupported or forbidden, as clients may hide the errors."""
    if nodes := seen.nodes_where(lambda local_health: local_health.recent.refused_commands):
        count = seen.sum_over_nodes(lambda local_health: local_health.recent.refused_commands)
        yield Finding(
            Severity.WARN,
            "Redis commands are being rejected",
            f"{list_nodes(nodes)} rejected {pluralize(count, 'Redis command')} {LATELY} as"
            " unsupported or not permitted; see the log for details.",
            "Yes, but an application may ignore the error and silently skip work.",
            f'Search the log on {list_nodes(nodes)} for "Redis command rejected".',
        )
