"""Finds the primaries of a page of keys from one partition, with one lookup per bucket."""

from collections.abc import Iterable, Iterator, Sequence

from dynamo.core.ids import NodeId, bucket_and_type_prefixes
from dynamo.node.membership.cluster_view import ClusterView


def primaries_of(view: ClusterView, keys: Iterable[bytes]) -> Iterator[tuple[NodeId, ...]]:
    """`ClusterView.primaries` for encoded keys of one partition.

    Raises:
        CodecError: the first key of a bucket does not decode.
    """
    known: dict[bytes, tuple[NodeId, ...]] = {}
    bucket = b""
    for key in keys:
        if not (bucket and key.startswith(bucket)):
            bucket = key and bucket_and_type_prefixes(key)[0]
            if bucket not in known:
                known[bucket] = view.primaries(key)
        yield known[bucket]


def is_primary_per_key(view: ClusterView, keys: Sequence[bytes]) -> list[bool]:
    """For each key, whether this node is one of its primaries.

    Also True if the key's bucket type is unknown here, since this node may be one.
    """
    if (
        len(keys) > 1
        and (first := min(keys))
        and max(keys).startswith(bucket_and_type_prefixes(first)[0])
    ):
        return is_primary_per_key(view, [first]) * len(keys)  # all are of one bucket
    return [view.me in primaries or not primaries for primaries in primaries_of(view, keys)]
