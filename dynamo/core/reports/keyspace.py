"""How many keys a bucket has, from what each node has counted in some of its partitions."""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct

from dynamo.core.reports.fields import Amount, Whole


class KeySample(Struct, frozen=True, kw_only=True):
    """The live keys that one node has found in a part of a bucket.

    Attributes:
        partitions: how many partitions the sample covers; it may be fractional.
        expiring: the keys that have a TTL.
        ttl_ms: the sum of the remaining TTLs of those keys.
    """

    partitions: Amount = 0
    keys: Whole = 0
    expiring: Whole = 0
    ttl_ms: Amount = 0


class KeyCount(NamedTuple):
    """The live keys of a bucket in the whole cluster.

    Attributes:
        is_estimate: the counts are extrapolated from a part of the bucket.
    """

    keys: int
    expiring: int
    mean_ttl_ms: int
    is_estimate: bool


def extrapolate_count(samples: Sequence[KeySample], partitions: int) -> KeyCount | None:
    """Extrapolate the samples to all partitions; None if they cover nothing.

    This works because hashing spreads keys evenly.
    """
    covered = sum(sample.partitions for sample in samples)
    if covered < 2**-32:
        return None
    expiring = sum(sample.expiring for sample in samples)
    return KeyCount(
        keys=round(sum(sample.keys for sample in samples) * partitions / covered),
        expiring=round(expiring * partitions / covered),
        mean_ttl_ms=round(sum(sample.ttl_ms for sample in samples) / max(expiring, 1)),
        is_estimate=covered != partitions,
    )
