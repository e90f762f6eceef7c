"""Reports concurrent writes that lost unseen in buckets with `allow_mult=false` (*hidden* writes).

See `core/objects/hidden_writes.py`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.ids import Bucket, NodeId
from dynamo.core.reports.fields import Name, Whole
from dynamo.core.reports.wording import pluralize

BUCKETS_MAX: Final = 16
"""The most buckets that a node remembers, and that a report has."""

KEPT_S: Final = 24 * 3600
"""How long a node reports a bucket after its last hidden write."""

_NAMED_MAX: Final = 3
_NAME_CHARS_MAX: Final = 60

_REMEDIES: Final = (
    "The cause is `allow_mult=false`. Return the bucket to the default policy with"
    " `dynamo bucket reset`; if its type has that setting, use `allow_mult=true`."
    " To reject conflicting writes, send `If-Match` or use a bucket"
    ' type with `{"consistent": true}`. If the newest write should win, set `last_write_wins=true`.'
)


class NodeHiddenWrites(Struct, frozen=True, kw_only=True):
    """One node's count of the concurrent writes that lost unseen in one bucket.

    `name` and `age_ms` describe the last of these writes.
    """

    name: Name
    writes: Whole
    age_ms: Whole


class BucketHiddenWrites(Struct, frozen=True, kw_only=True):
    """A bucket's concurrent writes that were stored, but hidden by a newer write.

    In names, bytes that are not valid UTF-8 appear as lone surrogates.

    Attributes:
        key: The key of the most recent hidden write, or null if the caller is not permitted to list
            the bucket's keys.
        writes: The number of hidden writes counted by the running nodes.
        last_at_ms: The time at which the most recent hidden write was counted.
    """

    bucket_type: str
    bucket: str
    key: str | None
    writes: int
    last_at_ms: int


class HiddenWrites(Struct, frozen=True, kw_only=True):
    """The concurrent writes that were hidden in buckets that do not keep siblings.

    Attributes:
        buckets: The buckets with hidden writes in the last 24 hours, highest count first.
        withheld_writes: The number of hidden writes in the buckets that are omitted, because the
            caller is not permitted to list them or their keys.
        sentence: A summary of the first few buckets, or empty if there are none.
        to_do: The recommended actions, or empty if no bucket is affected.
        silent: The nodes that did not respond.
    """

    buckets: Sequence[BucketHiddenWrites] = ()
    withheld_writes: int = 0
    sentence: str = ""
    to_do: str = ""
    silent: Sequence[NodeId] = ()

    def with_permitted_names(
        self, may_see: Callable[[Bucket], bool], may_list: Callable[[Bucket], bool]
    ) -> "HiddenWrites":
        """This report with the buckets that the caller `may_see`, and the keys it `may_list`."""
        visible = [
            bucket if _is_permitted(bucket, may_list) else replace(bucket, key=None)
            for bucket in self.buckets
            if _is_permitted(bucket, may_see)
        ]
        total = sum(bucket.writes for bucket in self.buckets)
        withheld = total - sum(bucket.writes for bucket in visible)
        return describe_hidden_writes(visible, self.silent, withheld)


def _is_permitted(bucket: BucketHiddenWrites, permits: Callable[[Bucket], bool]) -> bool:
    names = bucket.bucket_type, bucket.bucket
    try:
        return permits(Bucket(*(name.encode(errors="surrogateescape") for name in names)))
    except UnicodeError:  # a peer may send any text
        return False


def add_up_hidden_writes(
    reports: Mapping[NodeId, Sequence[NodeHiddenWrites] | None], now_ms: int
) -> HiddenWrites:
    """Add up the nodes' counts of hidden writes. A report of None means that it is missing."""
    counts = [count for report in reports.values() for count in report or ()]
    buckets: dict[tuple[str, str], BucketHiddenWrites] = {}
    for count in sorted(counts, key=lambda count: -count.age_ms):
        bucket_type, bucket, key = count.name
        earlier = buckets.get((bucket_type, bucket))
        buckets[bucket_type, bucket] = BucketHiddenWrites(
            bucket_type=bucket_type,
            bucket=bucket,
            key=key,
            writes=count.writes + (earlier.writes if earlier else 0),
            last_at_ms=now_ms - count.age_ms,
        )
    most = sorted(buckets.values(), key=lambda bucket: -bucket.writes)[:BUCKETS_MAX]
    return describe_hidden_writes(
        most, [node for node, report in reports.items() if report is None]
    )


def describe_hidden_writes(
    buckets: Sequence[BucketHiddenWrites], silent: Sequence[NodeId], withheld_writes: int = 0
) -> HiddenWrites:
    """Build the report for these buckets, with a summary sentence and the remedies."""
    if not (buckets or withheld_writes):
        return HiddenWrites(silent=silent)
    clauses = list(map(_describe_bucket, buckets[:_NAMED_MAX]))
    if others := buckets[_NAMED_MAX:]:
        writes = sum(bucket.writes for bucket in others)
        clauses.append(f"{writes:,} in {pluralize(len(others), 'other bucket')}")
    if withheld_writes:
        clauses.append(f"{withheld_writes:,} in buckets that you are not permitted to list")
    sentence = f"Concurrent writes were stored, but are hidden: {'; '.join(clauses)}."
    return HiddenWrites(
        buckets=buckets,
        withheld_writes=withheld_writes,
        sentence=sentence,
        to_do=_REMEDIES,
        silent=silent,
    )


def _describe_bucket(bucket: BucketHiddenWrites) -> str:
    of_type = "" if bucket.bucket_type == "default" else f" of type {_quote(bucket.bucket_type)}"
    example = "" if bucket.key is None else f" (for example, key {_quote(bucket.key)})"
    return f"{bucket.writes:,} in bucket {_quote(bucket.bucket)}{of_type}{example}"


def _quote(name: str) -> str:
    """A user's name in quotes, shortened, and with all that is not printable escaped."""
    return repr(name[:_NAME_CHARS_MAX]) + ("..." if len(name) > _NAME_CHARS_MAX else "")
