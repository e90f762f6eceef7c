"""Decides the outcome for one key of a restore, or of the import of a large collection.

    the live key                                          outcome
    is missing, or is an earlier state of the dumped      restored
    is a later state of the dumped, or equals it          kept
    shows all of the dumped, and is not older             kept
    is deleted, and may have had the dumped values        deleted; with `undelete`, restored
    is deleted, and has not seen them                     conflict; with either option, restored
    can be merged so that all of both is kept             restored
    is anything else                                      conflict; with `replace`, restored

Neither option applies to a key that has changed since the restore began (`later_changes.py`).

A vector clock alone does not prove that the live key is a later state of the dumped key. An actor
has one counter for all keys, so a key that is created again after a FLUSHDB or a delete covers the
old dots too. So for data types the creation times are also compared (`comparing.py`). A PUT or SET
needs no such check, as it replaces the whole value.

A restore also puts old content under a new clock, which may cover a newer dump. Such content is
recognized by what a restore preserves: the clock inside a data type, and the write time of a plain
object. Write times only decide whether a conflict is reported; they never cause an overwrite.

Dumped values cannot keep their dots in three cases:

* The cluster's clock of the key covers them, as after a delete.
* The dump is of this very cluster, which has since deleted the key and collected its tombstone. The
  actor of a dumped value may still run. It would give its next write of the key the dot after the
  dumped one (`Siblings.write`), which it has used before. A context from before the delete, or a
  tombstone that one replica still has, would then replace a write that it has never seen.
* A delete or touch in the dump applies to a value only through that value's restore entry
  (`core/expiry/restore_entries.py`). The later start of this restore would undo that change.

In these cases the values are *reissued*: they get new dots, under an actor that never writes. That
actor is a hash of the states, so two concurrent restores make the same dots. The values lose their
ordering stamps (`core/versioning/stamps.py`), since later writes with higher stamps would hide
them.
"""

import hashlib
from collections import Counter
from functools import reduce
from typing import Literal

from msgspec import Struct

from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.conditional_order import without_superseded
from dynamo.core.datatypes.content import Content, Kind, Sketch, Text
from dynamo.core.datatypes.join import (
    content_of,
    datatype_versions_of,
    decoded_siblings_of,
)
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.merging.deletes import without_cancelled_versions
from dynamo.core.dumps.comparing import (
    can_join_without_loss,
    have_common_creation,
    is_contained_in_live,
)
from dynamo.core.dumps.later_changes import is_changed_after
from dynamo.core.dumps.verdicts import Outcome
from dynamo.core.encoding.codec import (
    NO_PROVENANCE,
    consistent_version_of,
    encode_siblings,
    provenance_of,
    split_single_value,
    with_provenance,
    with_value_of_new_actor,
    with_write_and_expiry_times,
    without_alias,
    without_stamp,
    write_and_expiry_times,
)
from dynamo.core.expiry import expiry_times
from dynamo.core.expiry.restore_entries import without_restore_entries
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value, is_placeholder
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings, join_contexts


def restore_key(
    dumped: Siblings,
    held: Siblings,
    conflicts: Conflicts,
    now_ms: int,
    workspace: ChunkWorkspace | None = None,
    *,
    is_own: bool,
    undelete: bool,
    replace: bool = False,
    before_ms: int | None = None,
) -> tuple[Outcome | Literal["changed"], Siblings | None]:
    """Restore one key. Returns the outcome, and the state to store or None for no change.

    Args:
        dumped: the key's state in the dump.
        held: the key's live state, merged from its replicas.
        conflicts: the policy of its bucket.
        now_ms: the cluster time.
        workspace: the chunks of both states. Without them, members that cannot be compared are a
            conflict.
        is_own: the dump was made of this cluster.
        undelete: bring the key's values back if it is deleted.
        replace: resolve a conflict in favour of the dump.
        before_ms: `undelete` and `replace` apply only if the key has not changed after this time.
    """
    old, live = (DecodedState.of(state, conflicts, now_ms, workspace) for state in (dumped, held))
    return restore_decoded(
        old, live, conflicts, is_own=is_own, undelete=undelete, replace=replace, before_ms=before_ms
    )


def restore_decoded(
    old: "DecodedState",
    live: "DecodedState",
    conflicts: Conflicts,
    *,
    is_own: bool,
    undelete: bool,
    replace: bool,
    before_ms: int | None = None,
) -> tuple[Outcome | Literal["changed"], Siblings | None]:
    """`restore_key` for the decoded dumped and live states."""
    dumped = old.stored
    held = live.stored
    if not old.shown:
        return "expired", None
    if live.is_placeholder:
        return "restored", replace_with_dumped(dumped, held)
    if held.is_empty or (
        covers(dumped.version_vector(), live.seen) and not covers(live.seen, old.seen)
    ):
        covers_held = dumped.clock().covers(_writes_in(held).clock())
        keeps_dots = covers_held and _may_keep_dots(dumped, is_own=is_own)
        return "restored", dumped if keeps_dots else replace_with_dumped(dumped, held)
    if not live.shown:
        outcome: Outcome = (
            "deleted" if undelete or covers(held.version_vector(), old.seen) else "conflict"
        )
    elif covers(held.version_vector() if is_own else live.seen, old.seen):
        may_be_older = _may_be_older_copy(old, live)
        if may_be_older:
            is_kept = _is_up_to_date(old, live)
        else:
            is_kept = _is_later_state(old, live) or _is_contained(old, live)
        if is_kept:
            return "kept", held
        # The key was deleted (perhaps by FLUSHDB) and then created again. If it surely had the
        # dumped values before, they count as deleted, and not as a conflict.
        had_them = not is_own or covers(
            held.version_vector(), replace_with_dumped(dumped, EMPTY).version_vector()
        )
        outcome = "deleted" if had_them and not (undelete or may_be_older) else "conflict"
    elif _can_merge(old, live, conflicts, is_own=is_own):
        return "restored", _merged(dumped, held, is_own=is_own)
    elif _is_up_to_date(old, live):
        return "kept", held
    else:
        outcome = "conflict"
    if undelete if outcome == "deleted" else replace:
        if is_changed_after(held, before_ms):
            return "changed", None
        return "restored", replace_with_dumped(dumped, held)
    return outcome, None


class DecodedState(Struct, frozen=True):
    """The dumped or the live state of a key, decoded for comparison.

    Attributes:
        stored: the state before decoding.
        values: its siblings.
        shown: the siblings that a read returns or joins; none if the key is missing.
        content: their join, if all are of a data type.
        seen: its version vector, without the writes that stored a data type's content unchanged,
            under a new dot or ordering stamp.
    """

    stored: Siblings
    values: list[Value]
    shown: list[Value]
    content: Content | None
    seen: Context

    @staticmethod
    def of(
        state: Siblings, conflicts: Conflicts, now_ms: int, workspace: ChunkWorkspace | None = None
    ) -> "DecodedState":
        """Decode a state as of the cluster time `now_ms`."""
        values = decoded_siblings_of(state)
        if not any(value.datatype_state and not value.deleted for value in values):
            visible = values
            if len(values) > 1:
                visible = [value for _, value in visible_values(state, conflicts)]
            shown = [value for value in visible if value.is_alive(now_ms)]
            return DecodedState(state, values, shown, None, _dots_seen_by(state))
        content = content_of(values, now_ms, workspace)
        seen = _dots_seen_by(state)
        shown = [value for value in values if content and value.is_alive(now_ms)]
        if all(value.datatype_state and not value.deleted for value in values):
            seen = _dots_seen_by_content(values)
        return DecodedState(
            state, values, shown, content if all(v.datatype_state for v in shown) else None, seen
        )

    @property
    def is_placeholder(self) -> bool:
        """Whether the key is stored although no client has written or deleted it."""
        return bool(self.values) and all(map(is_placeholder, self.values))

    @property
    def written_ms(self) -> int:
        """The latest write time."""
        return max((value.modified_at_ms for value in self.values), default=0)

    @property
    def content_clock(self) -> Context:
        """The clock recorded inside its data type values; without any, its version vector."""
        return _dots_seen_by_content(self.values) or self.seen

    @property
    def expiry_ms(self) -> float:
        """When the last of the shown values expires."""
        return max(map(expiry_times.dead_from_ms, self.shown))


def _dots_seen_by(state: Siblings) -> Context:
    return without_restore_entries(state.version_vector())


def _writes_in(state: Siblings) -> Siblings:
    return Siblings({actor: state.entries[actor] for actor in _dots_seen_by(state)})


def _may_keep_dots(dumped: Siblings, *, is_own: bool) -> bool:
    """Whether the dumped values need no new dots, unless the cluster's clock covers theirs."""
    if is_own:
        return False
    writes = _writes_in(dumped)
    if len(writes.entries) == len(dumped.entries):
        return True
    return expiry_times.values_with_expiry(writes) == expiry_times.values_with_expiry(dumped)


def _dots_seen_by_content(values: list[Value]) -> Context:
    clocks = [version.seen for version in datatype_versions_of(values)]
    return without_restore_entries(reduce(join_contexts, clocks)) if clocks else {}


def covers(context: Context, other: Context) -> bool:
    """Whether `context` includes every dot of `other`."""
    return all(context.get(actor, 0) >= counter for actor, counter in other.items())


def have_same_values(old: DecodedState, live: DecodedState) -> bool:
    """Whether reads of both states return the same values, metadata and expiry times."""
    if old.content and live.content:
        contents = old.content, live.content
        if len({(content.kind, content.expires_at_ms) for content in contents}) > 1:
            return False
        if any(is_chunked(content.root) for content in contents):
            roots = [root_chunk_ids_in_siblings(side.stored) for side in (old, live)]
            is_joined = len(old.values) > 1 or len(live.values) > 1
            return old.seen == live.seen or (roots[0] == roots[1] and not is_joined)
        if old.content.kind is Kind.HLL:  # its value is only an estimate
            return _registers_of(old.content) == _registers_of(live.content)
        return old.content.value == live.content.value
    if len(old.shown) != len(live.shown):
        return False
    ours, theirs = (list(map(_fields_of, side.shown)) for side in (old, live))
    return ours == theirs or (len(ours) > 1 and Counter(ours) == Counter(theirs))


def _registers_of(content: Content) -> set[bytes]:
    return {entry.registers for entry in content.root.entries if type(entry) is Sketch}


def _fields_of(value: Value) -> tuple[object, ...]:
    described = value.content_type, value.content_encoding, value.meta, value.links, value.indexes
    return value.body, *described, value.expires_at_ms, value.datatype_state


def _may_be_older_copy(old: DecodedState, live: DecodedState) -> bool:
    """Whether the live content may come from an older dump, although its clock covers this one."""
    if live.content is not None:
        return not covers(live.content_clock, old.content_clock)
    dumped_clock = old.stored.version_vector()
    copies_ms = []
    for dot, value in live.stored.dots():
        version = consistent_version_of(value)
        actor, counter = version or dot
        writes, values = live.stored.entries[dot.actor]
        # Reissued values are the only writes of their actor. In a consistent bucket, a restore
        # writes under the coordinator's actor, so any version may be a copy.
        if (version or writes == len(values)) and counter > dumped_clock.get(actor, 0):
            copies_ms.append(write_and_expiry_times(value)[0])
    return bool(copies_ms) and max(copies_ms) <= old.written_ms


def _is_later_state(old: DecodedState, live: DecodedState) -> bool:
    """Whether the live value is an update or overwrite of the dumped one.

    The caller has checked that the live clock covers the dumped clock.
    """
    if live.content is None or any(isinstance(entry, Text) for entry in live.content.root.entries):
        return True
    return old.content is not None and have_common_creation(old.content, live.content)


def _is_up_to_date(old: DecodedState, live: DecodedState) -> bool:
    """Whether a live key that is not known to descend from the dumped key needs no restore.

    An older key must match exactly, because the dump may have dropped a value or changed the TTL.
    """
    if not _is_contained(old, live):
        return False
    if old.content and live.content:
        is_older = live.content.created_at_ms < old.content.created_at_ms
    else:
        is_older = live.written_ms < old.written_ms
    return not is_older or (old.expiry_ms == live.expiry_ms and _is_contained(live, old))


def _is_contained(old: DecodedState, live: DecodedState) -> bool:
    if old.content and live.content:
        return is_contained_in_live(old.content, live.content)
    ours, theirs = (
        {
            (v.body, v.content_type, v.content_encoding, v.meta, v.links, v.indexes)
            for v in side.shown
        }
        for side in (old, live)
    )
    return ours <= theirs and old.expiry_ms <= live.expiry_ms


def _can_merge(
    old: DecodedState, live: DecodedState, conflicts: Conflicts, *, is_own: bool
) -> bool:
    """Whether the merge of two concurrent states loses nothing."""
    common = {
        actor: min(at, live.seen[actor]) for actor, at in old.seen.items() if actor in live.seen
    }
    if old.content and live.content:
        versions = datatype_versions_of(old.values + live.values)
        # Unrelated contents from one cluster must not be joined: each clock may cover the other's
        # entries, which would then count as removed.
        return (
            (not (is_own or common) or have_common_creation(old.content, live.content))
            and without_cancelled_versions(versions) == versions
            and can_join_without_loss(old.content, live.content, common)
        )
    if any(value.datatype_state for value in old.shown + live.shown):
        return False
    # An overwrite or a later Paxos term on one side would hide a conditional write on the other.
    merged = _merged(old.stored, live.stored, is_own=is_own)
    if _superseded_dots(merged) - _superseded_dots(old.stored) - _superseded_dots(live.stored):
        return False
    # Do not merge if a value written without `allow_mult` is a tombstone or expires: an older value
    # that loses to it would be deleted or expire with it.
    if conflicts is Conflicts.SIBLINGS and any(
        value.policy is Conflicts.LATEST
        and expiry_times.dead_from_ms(value) < expiry_times.NEVER_MS
        for value in old.values + live.values
    ):
        return False
    # The dumped value is not the newer one, so it may have been deleted before the live write.
    if is_own and old.written_ms <= live.written_ms:
        return False
    # The merge below relies on the dumped value hiding the live one, which it may have replaced.
    if conflicts is Conflicts.CAUSAL and any(
        value.is_kept_as_sibling for value in old.values + live.values
    ):
        return False
    # Without `allow_mult`, merge only if each live write that the dump has not seen has the
    # counter 1. That marks a value to which an earlier restore gave a new dot, as the only write of
    # a new actor.
    unseen = [at for actor, at in live.seen.items() if at > old.seen.get(actor, 0)]
    return conflicts is Conflicts.SIBLINGS or (is_own and bool(common) and set(unseen) == {1})


def _superseded_dots(state: Siblings) -> set[Dot]:
    siblings = state.dots()
    return dict(siblings).keys() - dict(without_superseded(state, siblings))


def _merged(dumped: Siblings, held: Siblings, *, is_own: bool) -> Siblings:
    if _may_keep_dots(dumped, is_own=is_own) and dumped.clock().count_unseen_by(held.clock()):
        return held.merge(dumped)
    return _with_new_dots(dumped, held.supersede(dumped.version_vector()))


def replace_with_dumped(dumped: Siblings, held: Siblings) -> Siblings:
    """The state in which the dumped values, under new dots, have replaced the held ones."""
    return _with_new_dots(dumped, held.supersede(held.merge(dumped).version_vector()))


def _with_new_dots(dumped: Siblings, replaced: Siblings) -> Siblings:
    """`replaced` plus the dumped values under new dots, with their TTL changes applied."""
    # Keep the order of the dots: among values with equal times, reads return the highest dot.
    by_dot = sorted(
        expiry_times.values_with_expiry(dumped), key=lambda entry: entry[0], reverse=True
    )
    stored = dict(dumped.dots())
    values = tuple(
        reissued(
            with_write_and_expiry_times(stored[dot], value.modified_at_ms, value.expires_at_ms)
        )
        for dot, value in by_dot
    )
    actor = new_actor(encode_siblings(dumped), encode_siblings(replaced))
    return Siblings({**replaced.entries, actor: (len(values), values)})


def give_plain_value_new_dot(encoded: bytes) -> bytes:
    """Give a new dot to the one plain value of a dumped state, whose key the cluster lacks."""
    seen, value = split_single_value(encoded)
    return with_value_of_new_actor(seen, new_actor(encoded, seen), reissued(value))


def reissued(value: bytes) -> bytes:
    """A dumped value without the fields by which the key's later history could hide it."""
    if provenance_of(value) != NO_PROVENANCE:
        value = with_provenance(value, NO_PROVENANCE)
    return without_stamp(without_alias(value))


def new_actor(dumped: bytes, replaced: bytes) -> Actor:
    """The actor of the values that take the place of an encoded state."""
    digest = hashlib.blake2b(replaced, digest_size=ACTOR_BYTES)
    digest.update(dumped)
    return Actor(digest.digest())
