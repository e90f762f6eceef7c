"""Reports of whether the replicas of each partition are equal, as seen by one node."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import Digest, KeyName, Whole


class ComparedPartition(Struct, frozen=True, kw_only=True):
    """The result of comparing one partition's replicas, for keys with `n_val` replicas.

    Attributes:
        silent: The primaries that did not respond, or are currently unable to compare their data.
        equal: Whether all other primaries have identical data.
    """

    partition: Whole
    n_val: Whole
    primaries: Sequence[NodeId]
    silent: Sequence[NodeId]
    equal: bool


class DivergentKey(KeyName, frozen=True):
    """A key whose replicas differed in two consecutive comparisons.

    Attributes:
        digests: The digest of each responding primary's replica, or null if the primary does not
            have the key. Replicas with equal digests are identical.
    """

    partition: Whole
    digests: Mapping[NodeId, Digest | None]


class Divergence(Struct, frozen=True, kw_only=True):
    """The result of comparing the replicas of all partitions, including the keys that differ.

    Attributes:
        node: The responding node.
        equal: Whether all replicas were compared and found to be identical.
        keys_left_out: Whether `keys` is incomplete, in which case more keys may differ.
    """

    node: NodeId
    equal: bool
    keys_left_out: bool
    partitions: Sequence[ComparedPartition]
    keys: Sequence[DivergentKey]


class ComparisonCounts(Struct, frozen=True, kw_only=True):
    """The number of partitions with each comparison result.

    Attributes:
        at_ms: The time of the comparison.
        incomplete: The number of partitions in which no difference was found, but some replicas
            could not be compared.
    """

    at_ms: int
    equal: int
    incomplete: int
    different: int


def count_compared_partitions(report: Divergence, now_ms: int) -> ComparisonCounts:
    """Count the equal, different and incompletely compared partitions.

    Each counts once, although it is compared for each `n_val`.
    """
    different = {comparison.partition for comparison in report.partitions if not comparison.equal}
    incomplete = {
        comparison.partition for comparison in report.partitions if comparison.silent
    } - different
    equal = {comparison.partition for comparison in report.partitions} - different - incomplete
    return ComparisonCounts(
        at_ms=now_ms, equal=len(equal), incomplete=len(incomplete), different=len(different)
    )
