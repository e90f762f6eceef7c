"""Groups findings by cause, so that each incident has one remedy.

A finding is a consequence of another if `CAUSES` lists the other's condition, and the other covers
all of its `nodes`. A full disk on n2 therefore explains failed disk writes on n2, but not on n3.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from dynamo.core.reports.health_summary import Condition, Finding

_NETWORK_FAULTS: Final = (Condition.UNREACHABLE, Condition.LINKS_DOWN)
_DISK_FAULTS: Final = (Condition.DISK_FULL, Condition.DISK_FAILING, Condition.DISK_STALLED)
_DELAYS: Final = (Condition.SLOW_DISK, Condition.SLOW_LINK)

CAUSES: Final[Mapping[str, Sequence[Condition]]] = {
    Condition.UNREACHABLE: (Condition.ADDRESS_CONFLICT,),
    Condition.ONE_MACHINE_LEFT: (Condition.UNREACHABLE,),
    Condition.DISK_FAILING: (Condition.DISK_FULL, Condition.DISK_NEARLY_FULL),
    Condition.SLOW_DISK: (Condition.DISK_STALLED,),
    Condition.LAGGING: (*_DISK_FAULTS, *_DELAYS),
    Condition.SLOW: (*_DELAYS, Condition.LAGGING, Condition.OVERLOAD, Condition.SATURATED),
    Condition.SATURATED: (Condition.OVERLOAD,),
    Condition.CLOCK_SKEW: (Condition.CLOCKS_SPLIT,),
    Condition.HINTS_REJECTED: (*_NETWORK_FAULTS, Condition.DISK_FULL),
    Condition.HINTS_BLOCKED: (*_DISK_FAULTS, Condition.LINKS_DOWN),
    Condition.COLLECTION_BLOCKED: _NETWORK_FAULTS,
    Condition.TRANSACTIONS_BLOCKED: (*_NETWORK_FAULTS, *_DISK_FAULTS),
    Condition.REBUILD_BLOCKED: _NETWORK_FAULTS,
    Condition.REBALANCE_BLOCKED: (*_NETWORK_FAULTS, *_DISK_FAULTS),
    Condition.QUORUMS_UNAVAILABLE: (
        *_NETWORK_FAULTS,
        Condition.DISK_FULL,
        Condition.REPLICAS_MISSING,
    ),
    Condition.QUORUM_FAILURES: (
        Condition.QUORUMS_UNAVAILABLE,
        *_NETWORK_FAULTS,
        *_DISK_FAULTS,
        Condition.CLOCKS_SPLIT,
        Condition.LAGGING,
        Condition.OVERLOAD,
    ),
    Condition.OTHER_FAILURES: (
        Condition.CLOCKS_SPLIT,
        Condition.NOT_SERVING,
        Condition.QUORUMS_UNAVAILABLE,
        *_NETWORK_FAULTS,
        Condition.DISK_FULL,
        Condition.OVERLOAD,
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
