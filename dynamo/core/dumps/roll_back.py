"""A roll-back makes a key's dumped value current again, as a new write.

    the key                                             verdict
    has expired in the dump                             expired
    shows the dumped values, with their expiry          identical
    is deleted or missing, without `undelete`           deleted, missing
    was written or touched after the roll-back began    changed
    is anything else                                    rolled_back, undeleted

No concurrent write is lost:

1. A write that the roll-back has read is replaced only if it is older than the roll-back. So a
   request can be repeated, even after a client has overwritten its result. Writes carry the cluster
   time, except in buckets whose conflicts are decided by wall clocks.
2. A plain object gets the context of that read, so it replaces no other write. It is stored as a
   sibling if its bucket keeps siblings. Otherwise it competes by time, and carries the time at
   which the roll-back began, so any later write wins.
   A later delete or touch that has not seen the object applies to it all the same, as if it had
   followed the roll-back (`expiry/expiry_times.py` recognizes the object by its counter).
3. The keys of consistent buckets and ordered Redis databases are read and written in one ordered
   update. Other data types are not rolled back: replacing a counter or a set would drop or undo
   concurrent increments and removals.
4. With `undelete`, later deletes are recognized as in any restore (`later_changes.py`).

An interrupted roll-back may leave its value on one replica, which the next one fails to read. Both
then write under the same actor, a hash of what they have read. Their counters are their times, so
the later value replaces the earlier one instead of becoming its sibling.
"""

from typing import Final

from dynamo.core.dumps.later_changes import is_changed_after
from dynamo.core.dumps.restoring import DecodedState, covers, have_same_values, new_actor, reissued
from dynamo.core.dumps.verdicts import Verdict
from dynamo.core.encoding.codec import (
    alias_of,
    clock_of,
    decode_siblings,
    encode_siblings,
    with_policy,
    with_write_and_expiry_times,
)
from dynamo.core.encoding.codec.heads import Head, decode_head
from dynamo.core.encoding.codec.lengths import U32_BYTES
from dynamo.core.ids import Actor
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.versioning.siblings import Context, Entry, Siblings, join_contexts

_KEEPS_SIBLINGS: Final = (Conflicts.SIBLINGS, Conflicts.CAUSAL)


def judge_roll_back(
    old: DecodedState, live: DecodedState, before_ms: int, *, undelete: bool
) -> Verdict:
    """Apply the table above. Writes up to the cluster time `before_ms` may be replaced."""
    if not old.shown:
        return "expired"
    if have_same_values(old, live):
        return "identical"
    if not (live.shown or undelete):
        return "deleted" if covers(live.stored.version_vector(), old.seen) else "missing"
    if is_changed_after(live.stored, before_ms):
        return "changed"
    return "rolled_back" if live.shown else "undeleted"


def rolled_back_object(
    dumped: bytes, held: bytes, conflicts: Conflicts, written_ms: int, now_ms: int
) -> bytes:
    """The state after the unexpired plain objects of `dumped` have replaced those of `held`.

    All three states are encoded.
    """
    old = decode_siblings(dumped)
    stored = dict(old.dots())
    values = [
        reissued(with_write_and_expiry_times(stored[dot], written_ms, value.expires_at_ms))
        for dot, value in visible_values(old, conflicts)
        if value.is_alive(now_ms)
    ]
    seen = join_contexts(decode_siblings(held).version_vector(), old.version_vector())
    return _state_after_write(values, seen, _actor_of(dumped, held), conflicts, written_ms)


def roll_back_single_object(
    dumped: bytes, held: bytes, conflicts: Conflicts, before_ms: int, written_ms: int
) -> bytes | None:
    """The most common case, without decoding the values: one object replaces a different one.

    `dumped` must have a single unexpired value. Returns the same as `rolled_back_object` if the
    verdict is `rolled_back`, or None if the general rules are needed.
    """
    entries = decode_siblings(held).entries
    lives = [value for _, values in entries.values() for value in values]
    if len(lives) != 1 or type(live := lives[0]) is not bytes or alias_of(live) is not None:
        return None
    [(actor, (counter, [old]))] = decode_siblings(dumped).entries.items()
    if type(old) is not bytes or alias_of(old) is not None:
        return None
    old_head, old_body = _head_and_body(old)
    live_head, live_body = _head_and_body(live)
    # The last fields are the expiry, the size of a data type's state, and the tombstone flag.
    if old_head[-2:] != (0, False) or live_head[-3:] != (None, 0, False):
        return None
    if old_body == live_body or live_head[-4] > before_ms:
        return None
    seen = {one: entry[0] for one, entry in entries.items()}
    seen[actor] = max(counter, seen.get(actor, 0))
    value = reissued(with_write_and_expiry_times(old, written_ms, old_head[-3]))
    return _state_after_write([value], seen, _actor_of(dumped, held), conflicts, written_ms)


def _head_and_body(value: bytes) -> tuple[Head, bytes]:
    head_end = U32_BYTES + int.from_bytes(value[:U32_BYTES])
    return decode_head(value[U32_BYTES:head_end]), value[head_end:]


def _actor_of(dumped: bytes, held: bytes) -> Actor:
    return new_actor(dumped, b"roll back" + clock_of(held))


def _state_after_write(
    values: list[bytes], seen: Context, actor: Actor, conflicts: Conflicts, written_ms: int
) -> bytes:
    policy = Conflicts.SIBLINGS if conflicts in _KEEPS_SIBLINGS else Conflicts.LATEST
    entries: dict[Actor, Entry] = {one: (counter, ()) for one, counter in seen.items()}
    counter = max(written_ms, 1) * len(values)
    entries[actor] = (counter, tuple([with_policy(value, policy) for value in values]))
    return encode_siblings(Siblings(entries))
