"""How many nodes a dump can do without, and which buckets may then lack writes.

Each absent node hides at most one copy of a write. A bucket may therefore lack writes once as many
nodes are absent as its writes require. A bucket with W=1 has accepted the loss of recent writes
with a single node, so it does not have to prevent the backup of everything else.

If quorums count machines, the absent nodes of a machine count once
(`Placement.largest_quorum_among`).
"""

from collections.abc import Mapping
from typing import NamedTuple

from dynamo.core.buckets.properties import Properties
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import majority
from dynamo.errors import QuorumTooLarge


class AbsenceLimits(NamedTuple):
    """The numbers of absent nodes that affect a dump.

    Attributes:
        copies: the fewest copies of an acknowledged write in each type and customized bucket.
        fails_at: the number of absent nodes that fails the dump.
    """

    copies: Mapping[Bucket, int]
    fails_at: int

    def copies_in(self, name: Bucket) -> int:
        """The fewest copies of a write to a bucket or, given a type, to any of the buckets."""
        if not name.bucket:
            return min(self.copies.values(), default=1)
        inherited = self.copies.get(Bucket(name.bucket_type, b""), 1)
        return self.copies.get(name, inherited)

    def buckets_at_risk(self, absent_count: int) -> list[Bucket]:
        """The types and buckets in which the absent nodes may hold every copy of a write."""
        return [name for name, copies in self.copies.items() if copies <= absent_count]


def absence_limits(
    buckets: Mapping[Bucket, Properties], *, strict: bool, is_n_val_changing: bool
) -> AbsenceLimits:
    """The limits for a dump of `buckets`. A strict dump fails as soon as one is at risk."""
    if is_n_val_changing:  # earlier writes met their quorums under another n_val
        return AbsenceLimits(dict.fromkeys(buckets, 1), 1)
    copies = {name: _required_copies(properties) for name, properties in buckets.items()}
    limits = copies.values() if strict else map(_expected_copies, buckets.values())
    return AbsenceLimits(copies, min(limits, default=1))


def _required_copies(properties: Properties) -> int:
    try:
        return properties.write_quorum().required_acks
    except QuorumTooLarge:  # the bucket rejects writes now; earlier ones may have had any W
        return 1


def _expected_copies(properties: Properties) -> int:
    """Also count the copies that are not required: a second replica, or the built-in `dw`."""
    n_val = properties.n_val
    expected = min(n_val, 2) if properties.dw_is_set else majority(n_val)
    return max(expected, _required_copies(properties))
