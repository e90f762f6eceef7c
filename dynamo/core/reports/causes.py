"""Groups findings by cause, so that each incident has one remedy.

A finding is a consequence of another if `CAUSES` lists the other's condition, and the other covers
all of its `nodes`. A full disk on n2 therefore explains failed disk writes on n2, but not on n3.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from dynamo.core.reports.health_summary import Finding, FindingKind

_NETWORK_FAULTS: Final = (FindingKind.UNREACHABLE, FindingKind.LINKS_DOWN)
_DISK_FAULTS: Final = (FindingKind.DISK_FULL, FindingKind.DISK_FAILING, FindingKind.DISK_STALLED)
_DELAYS: Final = (FindingKind.SLOW_DISK, FindingKind.SLOW_LINK)

CAUSES: Final[Mapping[str, Sequence[FindingKind]]] = {
    FindingKind.UNREACHABLE: (FindingKind.ADDRESS_CONFLICT,),
    FindingKind.ONE_MACHINE_LEFT: (FindingKind.UNREACHABLE,),
    FindingKind.DISK_FAILING: (FindingKind.DISK_FULL, FindingKind.DISK_NEARLY_FULL),
    FindingKind.SLOW_DISK: (FindingKind.DISK_STALLED,),
    FindingKind.LAGGING: (*_DISK_FAULTS, *_DELAYS),
    FindingKind.SLOW: (*_DELAYS, FindingKind.LAGGING, FindingKind.OVERLOAD, FindingKind.SATURATED),
    FindingKind.SATURATED: (FindingKind.OVERLOAD,),
    FindingKind.CLOCK_SKEW: (FindingKind.CLOCKS_SPLIT,),
    FindingKind.HINTS_REJECTED: (*_NETWORK_FAULTS, FindingKind.DISK_FULL),
    FindingKind.HINTS_BLOCKED: (*_DISK_FAULTS, FindingKind.LINKS_DOWN),
    FindingKind.COLLECTION_BLOCKED: _NETWORK_FAULTS,
    FindingKind.TRANSACTIONS_BLOCKED: (*_NETWORK_FAULTS, *_DISK_FAULTS),
    FindingKind.REBUILD_BLOCKED: _NETWORK_FAULTS,
    FindingKind.REBALANCE_BLOCKED: (*_NETWORK_FAULTS, *_DISK_FAULTS),
    FindingKind.QUORUMS_UNAVAILABLE: (
        *_NETWORK_FAULTS,
        FindingKind.DISK_FULL,
        FindingKind.REPLICAS_MISSING,
    ),
    FindingKind.QUORUM_FAILURES: (
        FindingKind.QUORUMS_UNAVAILABLE,
        *_NETWORK_FAULTS,
        *_DISK_FAULTS,
        FindingKind.CLOCKS_SPLIT,
        FindingKind.LAGGING,
        FindingKind.OVERLOAD,
    ),
    FindingKind.OTHER_FAILURES: (
        FindingKind.CLOCKS_SPLIT,
        FindingKind.NOT_SERVING,
        FindingKind.QUORUMS_UNAVAILABLE,
        *_NETWORK_FAULTS,
        FindingKind.DISK_FULL,
        FindingKind.OVERLOAD,
    ),
}
"""The possible causes of each condition, most likely first. The table has no cycles."""


class Incident(NamedTuple):
    """A finding that no other finding explains, and its direct and indirect consequences."""

    cause: Finding
    consequences: list[Finding]


def group_by_cause(findings: Sequence[Finding]) -> list[Incident]:
    """Group findings into incidents, which are ordered by their earliest finding."""
    incidents: dict[Finding, Incident] = {}
    for finding in findings:
        cause = _root_cause(finding, findings)
        incident = incidents.setdefault(cause, Incident(cause, []))
        if finding is not cause:
            consequence = replace(finding, caused_by=cause.condition, to_do=cause.to_do)
            incident.consequences.append(consequence)
    return list(incidents.values())


def _root_cause(finding: Finding, findings: Sequence[Finding]) -> Finding:
    for condition in CAUSES.get(finding.condition, ()):
        for candidate in findings:
            if candidate.condition == condition and set(finding.nodes) <= set(candidate.nodes):
                return _root_cause(candidate, findings)
    return finding
