"""The workloads of the Traffic report whose requests were delayed or rejected."""

from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct

from dynamo.core.reports.fields import Amount, Whole


class ThrottledWorkload(Struct, frozen=True):
    """A workload whose requests admission control has delayed or rejected.

    If many workloads are affected, part of their counts appears in a row that has only a `kind`.

    Attributes:
        kind: The kind of request: `small`, `large`, `multi-key`, `bucket-wide` or `operator`.
        bucket: Empty if the requests are not attributed to one bucket.
        user: The authenticated user, or empty.
        waiting: The number of requests that are queued now.
        delayed: The number of requests that have left the queue or were slowed down.
        waited_s: The total time for which those requests were queued or slowed down.
        rejected: The number of requests that were rejected because of overload.
    """

    kind: str
    bucket_type: str
    bucket: str
    user: str
    waiting: Whole = 0
    delayed: Whole = 0
    waited_s: Amount = 0
    rejected: Whole = 0


def most_throttled(rows: Iterable[ThrottledWorkload], rows_max: int) -> list[ThrottledWorkload]:
    """Add up rows by workload. The longest queues come first, and then the most rejections."""
    by_name = defaultdict(list)
    for row in rows:
        by_name[row.kind, row.bucket_type, row.bucket, row.user].append(row)
    totals = [
        ThrottledWorkload(
            *name,
            waiting=sum(part.waiting for part in parts),
            delayed=sum(part.delayed for part in parts),
            waited_s=round(sum(part.waited_s for part in parts), 6),
            rejected=sum(part.rejected for part in parts),
        )
        for name, parts in by_name.items()
    ]
    totals.sort(key=lambda total: (total.waiting, total.rejected, total.waited_s), reverse=True)
    return totals[:rows_max]
