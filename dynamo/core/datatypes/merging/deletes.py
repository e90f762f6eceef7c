"""Delete-wins semantics: a delete also cancels concurrent updates of the value that it deletes.

    eu   SET s a (origin eu1)    DEL s (ends eu1)            SET s c (origin eu3)
    us                           SET s b (keeps origin eu1)

    joined: c, or nothing before c is written

A version's *origin* is the update that last created its key; there are several if nodes created it
concurrently. Every update of an existing key keeps the origin, even a SET. A winning delete *ends*
the origins that it finds or that its context covers, and all later versions of the key carry that
record. Clocks matter only when a delete finds nothing: it then ends all origins up to its own time.
"""

from collections.abc import Iterable, Sequence

from dynamo.core.datatypes.members.chunked import lowest_dot_in_tree
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.versions import DatatypeVersion, KeyCreations
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import Actor, Dot
from dynamo.core.versioning.siblings import Context, join_contexts


def with_key_creations(versions: Sequence[DatatypeVersion]) -> list[DatatypeVersion]:
    """Fill in each version's `origins` (the updates that created the key).

    In encodings 2 and 3, origins are derived from the entries, which an update is about to change.
    """
    return [
        version._replace(origins=_origins_of(version)) if version.incarnations else version
        for version in versions
    ]


def without_cancelled_versions(versions: Sequence[DatatypeVersion]) -> Sequence[DatatypeVersion]:
    """The versions, with a tombstone in place of each one that a delete has cancelled."""
    if (ended := merge_cancellations(versions)) is None:
        return versions
    counters = dict(ended.dots)

    def is_ended(origins: KeyCreations) -> bool:
        is_named = any(counter <= counters.get(actor, 0) for actor, counter in origins.dots)
        return is_named or origins.at_ms <= ended.at_ms

    return [
        version._replace(incarnations=())
        if version.incarnations and is_ended(_origins_of(version))
        else version
        for version in versions
    ]


def merge_cancellations(versions: Iterable[DatatypeVersion]) -> KeyCreations | None:
    """Merge the versions' records of the key creations that deletes have cancelled."""
    return _highest([version.ended for version in versions if version.ended])


def cancellations_after_delete(
    versions: Sequence[DatatypeVersion], context: Context, until_ms: int
) -> KeyCreations | None:
    """The record that a delete stores (`DatatypeVersion.ended`) to cancel concurrent updates.

    It names the creations of the key whose updates are void: those in earlier records, those of
    `versions`, the dots in `context`, and every creation up to `until_ms`.
    """
    found = [
        KeyCreations(_origins_of(version).dots, -1) for version in versions if version.incarnations
    ]
    before = [version.ended for version in versions if version.ended]
    return _highest([*before, *found, KeyCreations(list(context.items()), until_ms)])


def origins_after_update(
    versions: Sequence[DatatypeVersion],
    dot: Dot,
    update_context: UpdateContext,
    ended: KeyCreations | None,
    *,
    is_new: bool,
) -> KeyCreations:
    """The `origins` (the updates that created the key) for the version that replaces `versions`.

    `is_new` means that the current update created the key.
    """
    found = (
        []
        if is_new
        else [version for version in without_cancelled_versions(versions) if version.incarnations]
    )
    if not found:
        return KeyCreations([dot], max(update_context.now_ms, ended.at_ms + 1 if ended else 0))
    alive = [
        version
        for version in found
        if update_context.read_at_ms < version.incarnations[-1].expiry_ms
    ]
    all_origins = list(map(_origins_of, alive or found))
    # Of each actor's dots that created the key, keep only the first and the last. A delete that
    # cancels any of them cancels the first, and one that cancels the last cancels all.
    dots = sorted({dot for origins in all_origins for dot in origins.dots})
    kept = {*dict(dots).items(), *dict(reversed(dots)).items()}
    return KeyCreations(sorted(kept), min(origins.at_ms for origins in all_origins))


def _origins_of(version: DatatypeVersion) -> KeyCreations:
    """The updates that created a version's key.

    Encodings 2 and 3 do not store them, so the version's first entry is used instead.
    """
    if version.origins is not None:
        return version.origins
    incarnation = version.incarnations[-1]
    first = [dot] if (dot := lowest_dot_in_tree(incarnation.root)) else []
    return KeyCreations(first, min(incarnation.created_at_ms, NEVER_MS))


def _highest(ended: Sequence[KeyCreations]) -> KeyCreations | None:
    """Merge records of cancelled creations: each actor's highest dot, and the latest time."""
    counters: Context = dict[Actor, int]()
    for creations in ended:
        counters = join_contexts(counters, dict(sorted(creations.dots)))
    return (
        KeyCreations(sorted(counters.items()), max(creations.at_ms for creations in ended))
        if ended
        else None
    )
