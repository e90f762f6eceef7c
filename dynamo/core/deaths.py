"""From when a stored state shows nothing, whatever the bucket: it can be collected then."""

from dynamo.core.codec import UNDECIDED, decode_siblings, written_death_ms
from dynamo.core.datatypes.join import lives_of, values_of, versions_of
from dynamo.core.datatypes.versions import level_of
from dynamo.core.expiry import NEVER_MS
from dynamo.errors import CodecError


def death_ms(encoded: bytes) -> int | None:
    """The instant from which encoded siblings are dead: each is a tombstone or has expired.

    0 if all are tombstones. None if one never expires or is malformed, or if there is none.
    """
    at_ms = written_death_ms(encoded)
    if at_ms != UNDECIDED:
        return at_ms
    try:
        values = values_of(decode_siblings(encoded))
        instants = [value.expires_at_ms for value in values if not value.deleted]
        if None in instants and any(level_of(value) >= 3 for value in values):
            # A sibling without an expiry may have no say in that of its key.
            instants = [life.expires_at_ms for life in lives_of(versions_of(values), NEVER_MS)]
            plain = [one for one in values if not (one.datatype_state or one.deleted)]
            instants += [1, *(value.expires_at_ms for value in plain)]
    except CodecError:
        return None
    return None if None in instants else max(filter(None, instants), default=0)


def is_dead(encoded: bytes, now_ms: int) -> bool:
    """Whether there are siblings, and each is a tombstone or has expired."""
    at_ms = death_ms(encoded)
    return at_ms is not None and at_ms <= max(now_ms, 0)
