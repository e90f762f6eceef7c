"""Reduces an encoded state to its *summary*: the same siblings without their bodies.

A summary is itself an encoded state. It has the clock, expiry times, stamps, chunk references and
index entries of the original, so code that needs only those accepts either, and a whole state can
always take the place of its summary. A summary must never be merged, or stored or sent as an
object, because it has the same clock as the original but different values.
"""

from collections import Counter
from typing import Final

from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.encoding.codec import (
    alias_of,
    consistent_version_of,
    count_actors_and_values,
    decode_siblings,
    encode_siblings,
)
from dynamo.core.encoding.codec.heads import decode_head
from dynamo.core.encoding.codec.lengths import U32_BYTES
from dynamo.core.versioning.siblings import Encoded, Siblings
from dynamo.errors import CodecError

SUMMARY_BYTES_MAX: Final = 2**15

_ENTRIES_MAX: Final = 1000  # actors and values; this bounds the work that a summary adds to a write
_LIVE_AND_UNCOMPRESSED: Final = b"\xc2"  # the last field of a value's header


def summarize(encoded: bytes) -> bytes | None:
    """The summary of a state; None if the state is malformed or its summary would be too large."""
    try:
        if count_actors_and_values(encoded) > _ENTRIES_MAX:
            return None
        state = decode_siblings(encoded, as_views=True)
        if root_chunk_ids_in_siblings(state) or _has_copies_of_one_attempt(state):
            return None
        has_siblings = len(state) > 1
        entries = {}
        for actor, (counter, live) in state.entries.items():
            values = [_without_unneeded_body(value, has_siblings=has_siblings) for value in live]
            entries[actor] = (counter, tuple(values))
    except CodecError:
        return None
    summary = Siblings(entries)
    if sum(len(value) for _, value in summary.dots()) > SUMMARY_BYTES_MAX:
        return None
    return encode_siblings(summary)


def _has_copies_of_one_attempt(state: Siblings) -> bool:
    """Whether siblings share an alias. Their bodies then determine which of them are visible."""
    aliases = Counter(alias_of(value) for _, value in state.dots())
    return any(alias is not None and count > 1 for alias, count in aliases.items())


def _without_unneeded_body(value: Encoded, *, has_siblings: bool) -> Encoded:
    head_end = U32_BYTES + int.from_bytes(value[:U32_BYTES])
    *_, state_bytes, deleted = decode_head(bytes(value[U32_BYTES:head_end]))
    if deleted:  # the body of a touch contains expiry times
        return value
    if has_siblings and state_bytes and consistent_version_of(value) is None:
        return value  # siblings of a data type can remove each other's members
    state = value[head_end : head_end + state_bytes]
    return b"".join((value[: head_end - 1], _LIVE_AND_UNCOMPRESSED, state))
