"""Reports of whether the replicas of each partition are equal, as seen by one node."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import Digest, KeyName, Whole


class ComparedPartition(Struct, frozen=True, kw_only=True):
    """The comparison of one partition's replicas, for keys with `n_val` replicas.

    Attributes:
        silent: primaries that did not answer, or cannot compare now.
        equal: whether the primaries that are not `silent` have equal data.
    """

    partition: Whole
    n_val: Whole
    primaries: Sequence[NodeId]
    silent: Sequence[NodeId]
    equal: bool


class DivergentKey(KeyName, frozen=True):
    """A key whose replicas differed in two comparisons, a moment apart.

    Attributes:
        digests: the digest of each answering primary's copy, null if it holds none. Equal digests
            mean equal copies.
    """

    partition: Whole
    digests: Mapping[NodeId, Digest | None]


class Divergence(Struct, frozen=True, kw_only=True):
    """The comparison of all partitions, and the keys that differ.

    Attributes:
        node: the asked node.
        equal: all replicas were compared and are equal.
        keys_left_out: `keys` is incomplete, so further keys may differ.
    """

    node: NodeId
    equal: bool
    keys_left_out: bool
    partitions: Sequence[ComparedPartition]
    keys: Sequence[DivergentKey]


class ComparisonCounts(Struct, frozen=True, kw_only=True):
    """How many partitions have equal replicas.

    Attributes:
        at_ms: when they were compared.
        incomplete: partitions without a difference, of which not all replicas were compared.
    """

    at_ms: int
    equal: int
    incomplete: int
    different: int


def count_compared_partitions(report: Divergence, now_ms: int) -> ComparisonCounts:
    """Count the equal, different and incompletely compared partitions.

    Each counts once, although it is compared for each `n_val`.
    """
    different = {one.partition for one in report.partitions if not one.equal}
    incomplete = {one.partition for one in report.partitions if one.silent} - different
    equal = {one.partition for one in report.partitions} - different - incomplete
    return ComparisonCounts(
        at_ms=now_ms, equal=len(equal), incomplete=len(incomplete), different=len(different)
    )
