"""The limits on cluster metadata, and the health rule that announces them."""

import enum
from collections.abc import Iterator
from typing import Final

from dynamo.core.reports.health_summary import Finding, HealthSummary, Severity

WARNING_PERCENT: Final = 80

_USE_TYPES: Final = "Reset the properties of unused buckets, or set properties on a bucket type."
_MIGRATE: Final = "To free the limit, dump the data and restore it into a new cluster."


class MetadataLimit(enum.Enum):
    """A limit: what it counts, and what to do when it is nearly reached."""

    FLUSHED_BUCKETS = "buckets that were ever flushed", "Reuse bucket names."
    REMEMBERED_BUCKETS = (
        "buckets that ever had custom properties",
        "Reuse bucket names or set properties on a bucket type.",
    )
    CUSTOM_BUCKETS = "buckets with custom properties", _USE_TYPES
    PROPERTY_SIZE = "the total size of bucket properties", _USE_TYPES
    BUCKET_TYPES = "bucket types", f"Reuse existing types. {_MIGRATE}"
    USERNAMES = "usernames that were ever used", "Reuse the names of removed users."
    GRANTS = "the size of grants", "Revoke unused grants, or grant on bucket types instead."
    REVOKED_GRANTS = (
        "the size of grants, including revoked ones",
        "Change the users' grants while all nodes are up.",
    )
    CHANNEL_PREFIXES = "channel prefixes that were ever shared", "Reuse earlier prefixes."
    REGION_HISTORY = (
        "regions and buckets that were ever shared",
        f"Share bucket types instead of single buckets. {_MIGRATE}",
    )

    def __init__(self, subject: str, remedy: str) -> None:
        self.subject = subject
        self.remedy = remedy

    @property
    def metric(self) -> str:
        """The name of the metric that reports how much of the limit is used."""
        return f"limit_{self.name.lower()}_ratio"


def metadata_limit_findings(seen: HealthSummary) -> Iterator[Finding]:
    """Warn of each limit that is nearly reached."""
    for limit in MetadataLimit:
        name = limit.name.lower()
        percent = max(
            (local_health.near_limits.get(name, 0) for local_health in seen.vitals.values()),
            default=0,
        )
        if percent >= WARNING_PERCENT:
            yield Finding(
                Severity.WARN,
                "A metadata limit is nearly reached",
                f"The cluster has used {percent}% of its limit on {limit.subject}.",
                "Yes. Reads and writes are not affected, but changes beyond the limit will fail.",
                limit.remedy,
            )
