"""Removes from a report the names of buckets and keys that its reader may not list.

`dynamo.observe` shows the state of the cluster, but not what it stores. Each report passes through
a `NameFilter` before it is sent. A name in a field of its own is checked against the reader's
grants. A sentence may come from another node or quote an error, so it cannot be checked: the parts
that may contain a name are shown only to a reader who may see every bucket.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.regions.fences import without_bucket_name
from dynamo.core.reports.bucket_sizes import BucketSizes
from dynamo.core.reports.gossip import GossipReport, without_bucket_names
from dynamo.core.reports.hidden_writes import HiddenWrites
from dynamo.core.reports.node_health import LocalHealthReport
from dynamo.core.reports.regions import Regions, RegionStatus, ShareStatus

_ALL_BUCKETS: Final = Bucket(b"", b"")
_PUBLIC_TYPES: Final = (Bucket(DEFAULT_BUCKET_TYPE, b""), Bucket(REDIS_TYPE, b""))
_WITHHELD_REASON: Final = "the reason is withheld, because it may name a bucket"


class NameFilter:
    """One reader's view of the names in one report.

    Attributes:
        sees_all_buckets: whether the reader may see the name of every bucket and bucket type.
    """

    def __init__(
        self, may_see: Callable[[Bucket], bool], may_list: Callable[[Bucket], bool]
    ) -> None:
        """The reader `may_see` some buckets' names, and `may_list` their keys.

        An empty name in a `Bucket` stands for all buckets or all types.
        """
        self.sees_all_buckets = may_see(_ALL_BUCKETS)
        self._may_see = may_see
        self._may_list = may_list
        self._placeholders: dict[Bucket, bytes] = {}

    def apply(self, report: object) -> object:
        """The report without the names that the reader may not see."""
        match report:
            case HiddenWrites() | BucketSizes():
                return report.with_permitted_names(self._may_see, self._may_list)
            case Regions():
                return self._regions(report)
            case GossipReport() if not self.sees_all_buckets:
                return without_bucket_names(report)
            case Mapping():  # a report from each node
                return {node: self.apply(part) for node, part in report.items()}
        return report

    def visible_name(self, bucket: Bucket) -> Bucket:
        """The name of a bucket or bucket type, or a placeholder that is unique in this report."""
        if bucket in _PUBLIC_TYPES or self._may_see(bucket):
            return bucket
        number = len(self._placeholders) + 1
        placeholder = self._placeholders.setdefault(bucket, b"<withheld %d>" % number)
        return Bucket(b"", placeholder) if bucket.bucket else Bucket(placeholder, b"")

    def vitals(self, report: LocalHealthReport) -> LocalHealthReport:
        """A node's health report for a reader who may not see every bucket."""
        blocked = Counter[str]()
        for reason, transactions in report.blocked_transactions.items():
            blocked[reason.partition(": ")[0]] += transactions  # the rest quotes an error
        return replace(
            report, regions=self._regions(report.regions), blocked_transactions=dict(blocked)
        )

    def _regions(self, report: Regions) -> Regions:
        if not self._may_list(_ALL_BUCKETS):
            report = report.without_key_names()
        if self.sees_all_buckets:
            return report
        return replace(
            report,
            regions=list(map(self._region, report.regions)),
            shares=list(map(self._share, report.shares)),
            fenced=sorted(set(map(without_bucket_name, report.fenced))),
        )

    def _region(self, region: RegionStatus) -> RegionStatus:
        slow_key = region.slow_key
        if slow_key is not None:
            bucket_type, _, bucket = slow_key.bucket.partition("/")
            slow_key = replace(
                slow_key,
                bucket="/".join(filter(None, self._visible_texts(bucket_type, bucket))),
                problem=slow_key.problem and _WITHHELD_REASON,
            )
        return replace(region, slow_key=slow_key, waits_for=region.waits_for and _WITHHELD_REASON)

    def _share(self, share: ShareStatus) -> ShareStatus:
        bucket_type, bucket = self._visible_texts(share.bucket_type, share.bucket)
        problem = share.problem and _WITHHELD_REASON
        return replace(share, bucket_type=bucket_type, bucket=bucket, problem=problem)

    def _visible_texts(self, bucket_type: str, bucket: str) -> tuple[str, str]:
        name = Bucket(*(text.encode(errors="backslashreplace") for text in (bucket_type, bucket)))
        visible = self.visible_name(name)
        return visible.bucket_type.decode(), visible.bucket.decode()
