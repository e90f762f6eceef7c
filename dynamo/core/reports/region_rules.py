"""Health rules about other regions."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.reports.health_summary import Finding, HealthSummary, Severity
from dynamo.core.reports.regions import Regions, RegionStatus, combine_region_reports
from dynamo.core.reports.wording import pluralize

LAG_MS_MAX: Final = 60_000

CLOCK_MS_MAX: Final = 1000
"""The tolerated clock skew between regions. Values expire by each region's own time."""

AUTHORITY_S_MIN: Final = 30 * 86_400

PAUSE_KEYS_MIN: Final = 100_000
"""The number of uncollected tombstones from which pausing an unreachable region is advised."""

_STATUS: Final = "Run `dynamo region status` for details."


def region_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report unreachable or lagging regions, and shared buckets that have a problem."""
    if fenced := sorted(
        {reason for local_health in seen.vitals.values() for reason in local_health.regions.fenced}
    ):
        message, _, to_do = fenced[0].rpartition(". ")
        wait = "No. Reads and writes of this data fail until you intervene."
        yield Finding(
            Severity.BAD,
            "Replicated data is unavailable",
            f"{message}.",
            wait,
            f"{to_do}.",
            presses=True,
        )
    reports = [
        local_health.regions for local_health in seen.vitals.values() if local_health.regions.name
    ]
    if not reports:
        return
    report = combine_region_reports(reports[0], reports[1:], [])
    for region in report.regions:
        yield from _findings_of_region(report, region)
        yield from clock_and_authority_findings(report.name, region)
    for share in report.shares:
        if share.problem:
            wait = "Yes, but its tombstones are not collected in the meantime."
            message = f"The regions have different settings for {share.name}: {share.problem}."
            yield Finding(Severity.WARN, "Replication settings differ", message, wait, _STATUS)
        elif share.stage != "serving":
            message = f"Region {report.name} is receiving its initial copy of {share.name}."
            wait = "Yes. Until the sync is complete, requests for these keys return 503 here."
            yield Finding(Severity.WARN, "Initial sync in progress", message, wait, _STATUS)


def _findings_of_region(report: Regions, region: RegionStatus) -> Iterator[Finding]:
    lag_s = (region.lag_ms or 0) // 1000
    at_risk = f"the last {lag_s:,} s of writes" if lag_s else "new writes"
    wait = f"Yes. Requests are not affected, but losing {report.name} would lose {at_risk}."
    if region.state == "paused":
        resume = f"When it is available again, run `dynamo region resume {region.name}`."
        yield Finding(
            Severity.WARN, "A region is paused", f"{region.name} is paused.", wait, resume
        )
    elif region.problem:
        to_do = _STATUS
        dead = report.waiting_dead_key_count(region.name)
        is_urgent = dead >= PAUSE_KEYS_MIN
        if is_urgent:
            wait = (
                f"No. {pluralize(dead, 'deleted or expired key')} cannot be collected, so disk"
                " usage keeps growing."
            )
            to_do = (
                f"Run `dynamo region pause {region.name}`, or `remove` if it is permanently lost."
            )
        message = f"Region {region.name} cannot be reached."
        yield Finding(
            Severity.WARN, "A region is unreachable", message, wait, to_do, presses=is_urgent
        )
    elif (region.lag_ms or 0) > LAG_MS_MAX:
        is_stuck = region.slow_key and region.slow_key.problem
        state = "is missing a key whose transfer is stuck" if is_stuck else "is catching up"
        message = f"Region {region.name} {state}."
        yield Finding(Severity.WARN, "A region is behind", message, wait, _STATUS)


def clock_and_authority_findings(here: str, region: RegionStatus) -> Iterator[Finding]:
    """Warn if another region's clock is skewed, or its certificate authority expires soon."""
    if abs(ahead_ms := region.clock_ahead_ms or 0) > CLOCK_MS_MAX:
        side = "ahead of" if ahead_ms > 0 else "behind"
        yield Finding(
            Severity.WARN,
            "Clock skew between regions",
            f"Clocks in {region.name} are {abs(ahead_ms) / 1000:,.1f} s {side} those in {here}.",
            "Yes, but the region that is ahead expires keys early, and its writes win conflicts.",
            "Synchronize the clocks in both regions, for example with NTP.",
        )
    if (left_s := region.authority_left_s) is not None and left_s < AUTHORITY_S_MIN:
        ends = f"expires in {pluralize(left_s // 86_400, 'day')}" if left_s > 0 else "has expired"
        yield Finding(
            Severity.WARN,
            "A region's CA certificate needs renewal",
            f"The CA certificate in the card of region {region.name} {ends}.",
            "Yes, but replication requires a valid CA certificate.",
            f"Renew the certificates in {region.name}, then run `dynamo region add` here with its"
            " new card.",
        )
