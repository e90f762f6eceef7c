"""Lets a write keep the expiry, indexes, metadata and links of the versions that it replaces.

A client cannot do that safely. It sees the expiry only as a duration, cannot see a concurrent
touch, and may be unable to send back every stored index term.

A kept expiry is an instant. The new value also records the write that first set it, so a touch that
is concurrent with the update applies to the new value as well (`expiry/expiry_times.py`).
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from dynamo.core.encoding.codec import (
    NO_PROVENANCE,
    Provenance,
    provenance_of,
)
from dynamo.core.expiry.expiry_times import dead_from_ms, last_touch_ms, newest_value_sort_key
from dynamo.core.ids import Dot
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.values import Conflicts, Keep, Value, is_reclaimed, value_bytes
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import BadRequest, ObjectTooLarge

KEEP_ITEMS_MAX: Final = 1000

_ATTRIBUTES: Final = ("ttl", "indexes", "metadata", "links")
_Entries = tuple[tuple[str, str], ...]
_Version = tuple[Dot, Value]


class KeptValue(NamedTuple):
    """A value with the attributes that it has kept, and the record of its expiry's origin."""

    value: Value
    provenance: Provenance = NO_PROVENANCE


def parse_keep(items: Iterable[str]) -> Keep:
    """Parse a list such as `["all", "-indexes.email_bin"]`.

    Raises:
        BadRequest: an item is unknown, or excludes a part of an attribute that is not kept.
    """
    kept = set[str]()
    excluded: dict[str, set[str]] = {"-indexes": set(), "-metadata": set()}
    for count, item in enumerate(items):
        if count >= KEEP_ITEMS_MAX:
            raise BadRequest(f"keep must have at most {KEEP_ITEMS_MAX} items")
        attribute, _, name = (text := item.strip().lower()).partition(".")
        if text in (*_ATTRIBUTES, "all"):
            kept.update(_ATTRIBUTES if text == "all" else [text])
        elif attribute in excluded and name and name.isprintable():
            excluded[attribute].add(name)
        else:
            raise BadRequest(
                f"keep has the unknown item {item!r:.60}: use all, ttl, indexes, metadata, links,"
                " -indexes.FIELD or -metadata.NAME"
            )
    for attribute, names in excluded.items():
        if names and attribute[1:] not in kept:
            raise BadRequest(
                f"keep has {attribute}.{min(names):.60}, so add {attribute[1:]} or all"
            )
    return Keep(
        ttl="ttl" in kept,
        indexes="indexes" in kept,
        metadata="metadata" in kept,
        links="links" in kept,
        except_indexes=tuple(sorted(excluded["-indexes"])),
        except_metadata=tuple(sorted(excluded["-metadata"])),
    )


def live_versions(state: Siblings, conflicts: Conflicts, now_ms: int) -> list[_Version]:
    """The values that a read of `state` returns, without tombstones."""
    return [entry for entry in visible_values(state, conflicts) if entry[1].is_alive(now_ms)]


def versions_read_with(
    context: Context, state: Siblings, conflicts: Conflicts, now_ms: int
) -> list[_Version] | None:
    """The versions from which a write with this context keeps its attributes.

    If other writes have replaced them, their successors take their place. The result is None if
    they have expired or were deleted, because the write would then revive the key without them. It
    is also None if `state` lacks them, because the write would undo their changes of attributes.
    """
    if not state.clock().has_seen(context):
        return None
    shown = visible_values(state, conflicts)
    read = [entry for entry in shown if entry[0].counter <= context.get(entry[0].actor, 0)]
    if live := [entry for entry in read or shown if entry[1].is_alive(now_ms)]:
        return live
    has_read_delete = read and all(value.deleted and not is_reclaimed(value) for _, value in read)
    return [] if has_read_delete else None


def with_kept_attributes(
    value: Value, keep: Keep, versions: Sequence[_Version], state: Siblings, bytes_max: int
) -> KeptValue:
    """Give `value` the attributes of some versions in `state`. Its own entries take precedence.

    Raises:
        ObjectTooLarge: the value with these attributes would exceed `bytes_max`.
    """
    if not versions:
        return KeptValue(value)
    if described := [entry for entry in versions if _has_entries(entry[1])]:
        own_bytes = value_bytes(value)
        described.sort(key=newest_value_sort_key)
        value = _with_entries(value, keep, [source for _, source in described])
        if (size_bytes := value_bytes(value)) > max(bytes_max, own_bytes):
            raise ObjectTooLarge(
                f"with the attributes that it keeps, the object would be {size_bytes - bytes_max}"
                " bytes too large: write a smaller value, or keep fewer attributes"
            )
    if not keep.ttl:
        return KeptValue(value)
    dot, longest = max(versions, key=lambda entry: (dead_from_ms(entry[1]), entry[0]))
    if longest.expires_at_ms != value.expires_at_ms:
        value = replace(value, expires_at_ms=longest.expires_at_ms)
    counter, stored = state.entries[dot.actor]
    earlier = provenance_of(stored[counter - dot.counter])
    origin = earlier.expiry_origin or dot
    touched_ms = last_touch_ms(state, (dot, origin)) if len(state) > 1 else earlier.touched_ms
    return KeptValue(value, Provenance(expiry_origin=origin, touched_ms=touched_ms))


def _has_entries(value: Value) -> bool:
    return bool(value.indexes or value.meta or value.links)


def _with_entries(value: Value, keep: Keep, oldest_first: Sequence[Value]) -> Value:
    indexes = value.indexes
    meta = value.meta
    links = value.links
    if keep.indexes:
        terms = dict.fromkeys(entry for source in oldest_first for entry in source.indexes)
        indexes = _united(indexes, terms, keep.except_indexes)
    if keep.metadata:
        newest = {name: text for source in oldest_first for name, text in source.meta}
        meta = _united(meta, newest.items(), keep.except_metadata)
    if keep.links:
        links = tuple(dict.fromkeys(link for one in (value, *oldest_first) for link in one.links))
    return replace(value, indexes=indexes, meta=meta, links=links)


def _united(own: _Entries, old: Iterable[tuple[str, str]], excluded: Iterable[str]) -> _Entries:
    replaced = {*excluded, *(name for name, _ in own)}
    return (*own, *(entry for entry in old if entry[0] not in replaced))
