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

_STATUS: Final = "`dynamo region status` has the details."


def region_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Report unreachable or lagging regions, and shared buckets that have a problem."""
    if fenced := sorted({one for vitals in seen.vitals.values() for one in vitals.regions.fenced}):
        message, _, to_do = fenced[0].rpartition(". ")
        wait = "No. Reads and writes of it fail until you decide."
        yield Finding(Severity.BAD, "Shared data is not served", f"{message}.", wait, f"{to_do}.")
    reports = [vitals.regions for vitals in seen.vitals.values() if vitals.regions.name]
    if not reports:
        return
    report = combine_region_reports(reports[0], reports[1:], [])
    for one in report.regions:
        yield from _findings_of_region(report, one)
        yield from clock_and_authority_findings(report.name, one)
    for share in report.shares:
        if share.problem:
            wait = "Yes, but its deleted keys are not collected meanwhile."
            message = f"The regions disagree on {share.name}: {share.problem}."
            yield Finding(Severity.WARN, "A share is not agreed", message, wait, _STATUS)
        elif share.stage != "serving":
            message = f"{report.name} is being filled with {share.name}."
            wait = "Yes. Its keys answer 503 here until then."
            yield Finding(Severity.WARN, "A share is being filled", message, wait, _STATUS)


def _findings_of_region(report: Regions, one: RegionStatus) -> Iterator[Finding]:
    lately = f"the writes of {lag_s:,} s" if (lag_s := (one.lag_ms or 0) // 1000) else "new writes"
    wait = f"Yes: requests do not wait for it. But {lately} would be lost with {report.name}."
    if one.state == "paused":
        resume = f"When it is back, run `dynamo region resume {one.name}`."
        yield Finding(Severity.WARN, "A region is paused", f"{one.name} is paused.", wait, resume)
    elif one.problem:
        to_do = _STATUS
        if (dead := report.waiting_dead_key_count(one.name)) >= PAUSE_KEYS_MIN:
            wait = (
                f"No. {pluralize(dead, 'dead key')} cannot be collected, and more fill the disks."
            )
            to_do = f"Run `dynamo region pause {one.name}`, or `remove` if it is gone for good."
        message = f"The region {one.name} cannot be reached."
        yield Finding(Severity.WARN, "A region is cut off", message, wait, to_do)
    elif (one.lag_ms or 0) > LAG_MS_MAX:
        is_stuck = one.slow_key and one.slow_key.problem
        state = "lacks a key that is stuck" if is_stuck else "is catching up"
        message = f"The region {one.name} {state}."
        yield Finding(Severity.WARN, "A region is behind", message, wait, _STATUS)


def clock_and_authority_findings(here: str, one: RegionStatus) -> Iterator[Finding]:
    """Warn if another region's clock is skewed, or its certificate authority expires soon."""
    if abs(ahead_ms := one.clock_ahead_ms or 0) > CLOCK_MS_MAX:
        side = "ahead of" if ahead_ms > 0 else "behind"
        yield Finding(
            Severity.WARN,
            "The clocks of regions differ",
            f"The clocks of {one.name} are {abs(ahead_ms) / 1000:,.1f} s {side} those of {here}.",
            "Yes, but keys expire that much earlier in one region, and its writes win conflicts.",
            "Let the machines of both regions follow the same time, as with NTP.",
        )
    if (left_s := one.authority_left_s) is not None and left_s < AUTHORITY_S_MIN:
        ends = f"expires in {pluralize(left_s // 86_400, 'day')}" if left_s > 0 else "has expired"
        yield Finding(
            Severity.WARN,
            "The authority of a region expires",
            f"The authority on the card of {one.name} {ends}.",
            "Yes, but the link fails without it.",
            f"Renew the certificates of {one.name}, and `dynamo region add` its new card here.",
        )
