"""Joins the concurrent siblings of a data type into the one value that clients see.

Each entry carries the dot of the update that added it, and each sibling records the dots that its
writer had seen. Here nodes a and b change a set while they cannot reach each other:

            update     entries            seen
    a       SADD s x   x (a:1)            a:1        replicated to b before the split
    a       SADD s y   x (a:1), y (a:2)   a:2        the first sibling
    b       SREM s x   none               a:1, b:1   the second sibling

    joined             y (a:2)

b has seen a:1 and lacks x, so it has removed x. It has not seen a:2, so y survives.

Replicas merge `Siblings` as for any key, and the join is a function of the merged state. So it is
commutative, associative and idempotent because that merge is. Its steps are in `merging/`:

    deletes.py        turns the versions that a delete has cancelled (delete-wins) into tombstones
    resets.py         subtracts from each counter the increments that a delete or SET has seen
    incarnations.py   finds the incarnations of the key, and when each expires
    trees.py          joins the entries of each incarnation
    overlay.py        combines the unexpired incarnations into the visible value

An *incarnation* is a key's content from its creation to its expiry. Only the last step uses the
current time, so the join hides expired data without dropping it. An update that finds its key
expired begins a new incarnation, and keeps the old one (`updates.py`), whose TTL another replica
may have extended.

The join of a large collection reads chunks from a `ChunkWorkspace`, and may raise
`WorkSliceExceeded` or `ChunksMissing`. Without a workspace, the result is an *outline*: it has a
member count, but no readable members (`merging/large.py`).
"""

from collections.abc import Callable, Iterable, Sequence

from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes.content import Content, ContentNode, Kind
from dynamo.core.datatypes.merging.deletes import without_cancelled_versions
from dynamo.core.datatypes.merging.incarnations import IncarnationJoiner
from dynamo.core.datatypes.merging.overlay import combine_incarnations, visible_incarnations
from dynamo.core.datatypes.versions import DatatypeVersion, decode_version, first_expiry_ms
from dynamo.core.encoding.codec import decode_value
from dynamo.core.expiry import expiry_times
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings


def decoded_siblings_of(state: Siblings) -> list[Value]:
    """The decoded siblings of a key, with TTL changes (touches) applied.

    Raises:
        CodecError: a sibling is malformed.
    """
    if len(state.entries) == 1:
        [(_, live)] = state.entries.values()
        if len(live) == 1 and not (value := decode_value(live[0])).deleted:
            return [value]
    return [value for _, value in expiry_times.values_with_expiry(state)]


def holds_datatype(state: Siblings) -> bool:
    """Whether a sibling of a key belongs to a data type and is not a tombstone.

    Raises:
        CodecError: a sibling is malformed.
    """
    return any(value.datatype_state and not value.deleted for value in decoded_siblings_of(state))


def datatype_versions_of(
    values: Sequence[Value], workspace: ChunkWorkspace | None = None
) -> list[DatatypeVersion]:
    """Decode the siblings that belong to a data type, and skip plain objects.

    Raises:
        CodecError: a sibling is malformed.
    """
    return [decode_version(value, workspace) for value in values if value.datatype_state]


def content_of(
    values: Sequence[Value], now_ms: int, workspace: ChunkWorkspace | None = None
) -> Content | None:
    """Join a key's siblings into content that the caller may modify; None if the key is missing.

    If no data type is visible but a plain object is, the result is `plain_object_placeholder`.

    Raises:
        CodecError: a value is malformed.
    """
    return join(datatype_versions_of(values, workspace), now_ms) or plain_object_placeholder(
        values, now_ms
    )


def content_at_current_time(
    values: Sequence[Value], cluster_ms: Callable[[], int], workspace: ChunkWorkspace | None = None
) -> Content | None:
    """`content_of` at the current time, with a fast path for a key that needs no join."""
    if len(values) == 1 and values[0].datatype_state:
        incarnations = decode_version(values[0], workspace).incarnations
        at_ms = values[0].expires_at_ms
        if len(incarnations) == 1 and (at_ms is None or cluster_ms() < at_ms):
            return incarnations[0]
    return content_of(values, expiry_check_time_ms(values, cluster_ms), workspace)


def expiry_check_time_ms(values: Iterable[Value], cluster_ms: Callable[[], int]) -> int:
    """The cluster's time if a sibling has an expiry; otherwise 0, without reading the clock."""
    return cluster_ms() if any(first_expiry_ms(value) is not None for value in values) else 0


def plain_object_placeholder(values: Sequence[Value], now_ms: int) -> Content | None:
    """An empty `Content` of kind `OBJECT` that stands for the siblings which are no data type.

    It expires with the last of them. None if none of them is alive.
    """
    ends = [
        value.expires_at_ms
        for value in values
        if not value.datatype_state and value.is_alive(now_ms)
    ]
    if not ends:
        return None
    return Content(Kind.OBJECT, ContentNode(), 0, None if None in ends else max(filter(None, ends)))


def join(versions: Sequence[DatatypeVersion], now_ms: int) -> Content | None:
    """Merge concurrent versions into the content visible at `now_ms`; None if nothing is left."""
    return combine_incarnations(
        visible_incarnations(incarnations_of(versions, now_ms), now_ms, now_ms)
    )


def incarnations_of(versions: Sequence[DatatypeVersion], now_ms: int) -> list[Content]:
    """Join the versions into the key's incarnations (lifetimes), expired or not, sorted by expiry.

    `now_ms` matters only if all versions have encoding 2 (`versions.py`).
    """
    if not versions or (len(versions) == 1 and len(versions[0].incarnations) < 2):
        return list(versions[0].incarnations) if versions else []
    if all(version.encoding < 3 for version in versions):
        return (
            [incarnation]
            if (incarnation := IncarnationJoiner(versions).join_single_lifetime(now_ms))
            else []
        )
    return IncarnationJoiner(without_cancelled_versions(versions)).joined_incarnations()
