"""The estimated size of each bucket, added up from the nodes' samples of their own disks."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.ids import Bucket, Key, NodeId
from dynamo.core.reports.fields import Amount, GroupName, Whole, key_as_text

BUCKETS_MAX: Final = 1000
"""The most buckets in a report. The largest are kept."""

GROUP_NAME_BYTES_MAX: Final = 256
_LARGE_GROUP_BYTES_MIN: Final = 10**6


class NodeBucketSize(Struct, frozen=True, kw_only=True):
    """The estimated live keys and stored bytes of one bucket on one node."""

    bucket_type: bytes
    bucket: bytes
    keys: Amount
    size_bytes: Whole
    largest_group: bytes = b""
    largest_group_bytes: Whole = 0


class LargeGroup(GroupName, frozen=True):
    """A key group that makes a node much fuller than others. Its name is cut at 256 bytes.

    Attributes:
        node: The node on which the group is the largest share of the data.
        estimated_bytes: The size of the group's replica on that node.
        share: That replica's share of the node's data, between 0 and 1.
    """

    node: NodeId
    estimated_bytes: int
    share: float


class BucketSize(Struct, frozen=True, kw_only=True):
    """A bucket's estimated size. In names, bytes that are not UTF-8 appear as lone surrogates.

    Attributes:
        estimated_keys: The number of live keys, each counted once.
        estimated_bytes: The size of all replicas on the nodes that responded. It includes deleted
            and expired data that is still stored, but not hints, indexes or page overhead.
        largest_node: The node that stores the most bytes of this bucket.
        largest_node_bytes: That node's part of `estimated_bytes`.
    """

    bucket_type: str
    bucket: str
    estimated_keys: int
    estimated_bytes: int
    largest_node: NodeId
    largest_node_bytes: int


class BucketSizes(Struct, frozen=True, kw_only=True):
    """The estimated sizes of the buckets of all types. The sample may miss small buckets.

    Attributes:
        buckets: Up to 1,000 buckets, largest first.
        withheld: The number of buckets omitted because the caller is not permitted to list them.
        silent: The nodes that did not respond.
        large_groups: The key groups that unbalance the disks, in buckets whose keys the caller may
            list.
    """

    buckets: Sequence[BucketSize]
    withheld: int = 0
    silent: Sequence[NodeId] = ()
    large_groups: Sequence[LargeGroup] = ()

    def with_permitted_names(
        self, may_see: Callable[[Bucket], bool], may_list: Callable[[Bucket], bool]
    ) -> "BucketSizes":
        """Keep the buckets that the caller `may_see`, and the groups of those it `may_list`."""
        permitted = [size for size in self.buckets if may_see(_bucket_of(size))]
        groups = [group for group in self.large_groups if may_list(_bucket_of(group))]
        withheld = len(self.buckets) - len(permitted)
        return replace(self, buckets=permitted, withheld=withheld, large_groups=groups)


def find_large_groups(
    reports: Mapping[NodeId, Sequence[NodeBucketSize] | None],
) -> list[LargeGroup]:
    """The groups that are a third of a node which stores 1.5 times as much as the emptiest one."""
    totals = {
        node: sum(size.size_bytes for size in report)
        for node, report in reports.items()
        if report is not None
    }
    found = []
    for node, total in totals.items():
        if total < 1.5 * min(totals.values()):
            continue
        for size in reports[node] or ():
            group_bytes = min(size.largest_group_bytes, total)
            if group_bytes >= max(total / 3, _LARGE_GROUP_BYTES_MIN):
                name = key_as_text(Key(size.bucket_type, size.bucket, size.largest_group))
                found.append(LargeGroup(*name, node, group_bytes, round(group_bytes / total, 2)))
    found.sort(key=lambda group: group.share)
    return list({(one.bucket_type, one.bucket, one.group): one for one in found}.values())


def add_up_bucket_sizes(
    reports: Mapping[NodeId, Sequence[NodeBucketSize] | None],
    reported_replicas: Callable[[Bucket], float],
) -> BucketSizes:
    """Add up the nodes' estimates.

    Args:
        reports: each node's estimates, or None if it provided none.
        reported_replicas: how many replicas of a bucket's average key the reporting nodes hold.
    """
    by_bucket: defaultdict[Bucket, dict[NodeId, NodeBucketSize]] = defaultdict(dict)
    for node, report in reports.items():
        for size in report or ():
            by_bucket[Bucket(size.bucket_type, size.bucket)][node] = size
    totals = [_add_up(name, sizes, reported_replicas(name)) for name, sizes in by_bucket.items()]
    totals.sort(key=lambda total: -total.estimated_bytes)
    silent = [node for node, report in reports.items() if report is None]
    return BucketSizes(buckets=totals[:BUCKETS_MAX], silent=silent)


def _add_up(name: Bucket, sizes: Mapping[NodeId, NodeBucketSize], replicas: float) -> BucketSize:
    largest_node = max(sizes, key=lambda node: sizes[node].size_bytes)
    key_counts = [size.keys for size in sizes.values()]
    keys = max(key_counts)
    if replicas:
        keys = max(keys, sum(key_counts) / replicas)
    return BucketSize(
        bucket_type=name.bucket_type.decode(errors="surrogateescape"),
        bucket=name.bucket.decode(errors="surrogateescape"),
        estimated_keys=round(keys),
        estimated_bytes=sum(size.size_bytes for size in sizes.values()),
        largest_node=largest_node,
        largest_node_bytes=sizes[largest_node].size_bytes,
    )


def _bucket_of(size: BucketSize | LargeGroup) -> Bucket:
    return Bucket(
        size.bucket_type.encode(errors="surrogateescape"),
        size.bucket.encode(errors="surrogateescape"),
    )
