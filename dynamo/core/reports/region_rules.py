"""Rules of the verdict about other regions."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.reports.evidence import Evidence, Finding, Tone
from dynamo.core.reports.regions import Regions, RegionStatus, of_all
from dynamo.core.reports.wording import many

LAG_MS_MAX: Final = 60_000

PAUSE_KEYS_MIN: Final = 100_000
"""From so many dead keys on, a pause is suggested for a region that cannot be reached."""

_STATUS: Final = "`dynamo region status` has the details."


def regions(seen: Evidence) -> Iterator[Finding]:
    """Regions that cannot be reached or are far behind, and shares that are not in order."""
    reports = [vitals.regions for vitals in seen.vitals.values() if vitals.regions.name]
    if not reports:
        return
    report = of_all(reports[0], reports[1:], [])
    for one in report.regions:
        yield from _of_region(report, one)
    for share in report.shares:
        if share.problem:
            wait = "Yes, but its deleted keys are not collected meanwhile."
            said = f"The regions disagree on {share.name}: {share.problem}."
            yield Finding(Tone.WARN, "A share is not agreed", said, wait, _STATUS)
        elif share.stage != "serving":
            said = f"{report.name} is being filled with {share.name}."
            wait = "Yes. Its keys answer 503 here until then."
            yield Finding(Tone.WARN, "A share is being filled", said, wait, _STATUS)


def _of_region(report: Regions, one: RegionStatus) -> Iterator[Finding]:
    lately = f"the writes of {lag_s:,} s" if (lag_s := (one.lag_ms or 0) // 1000) else "new writes"
    wait = f"Yes: requests do not wait for it. But {lately} would be lost with {report.name}."
    if one.state == "paused":
        resume = f"When it is back, run `dynamo region resume {one.name}`."
        yield Finding(Tone.WARN, "A region is paused", f"{one.name} is paused.", wait, resume)
    elif one.problem:
        to_do = _STATUS
        if (dead := report.dead_keys(one.name)) >= PAUSE_KEYS_MIN:
            wait = f"No. {many(dead, 'dead key')} cannot be collected, and more fill the disks."
            to_do = f"Run `dynamo region pause {one.name}`, or `remove` if it is gone for good."
        said = f"The region {one.name} cannot be reached."
        yield Finding(Tone.WARN, "A region is cut off", said, wait, to_do)
    elif (one.lag_ms or 0) > LAG_MS_MAX:
        said = f"The region {one.name} is catching up."
        yield Finding(Tone.WARN, "A region is behind", said, wait, _STATUS)
