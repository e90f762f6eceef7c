"""Decides what a restore or roll-back does with one key, given what its primaries hold.

A key that the cluster has had, and that is now gone, returns only with `undelete`. Tombstones are
collected within minutes, so this cannot depend on them (`origins.py`).
"""

from functools import partial
from typing import NamedTuple

from dynamo.core.dumps.restoring import (
    DecodedState,
    give_plain_value_new_dot,
    have_same_values,
    restore_decoded,
)
from dynamo.core.dumps.roll_back import judge_roll_back, roll_back_single_object, rolled_back_object
from dynamo.core.dumps.verdicts import OUTCOMES, Verdict
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.expiry.restore_entries import with_restore_entries
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.features.dumps.rules.states import DumpedState


class RestoreRules(NamedTuple):
    """The options of a restore, and what they depend on in one bucket.

    Attributes:
        is_own: the actors of the dumped values may still be writing.
        known_until_ms: the cluster has had the dumped values that were written up to this time.
        before_ms: changes after this time are kept. None for an import, which has no such limit.
        roll_back: the dumped values replace those written up to `before_ms`.
        update_bytes_max: the largest data type that an ordered update can roll back; 0 for none.
        yields_after_ms: the restored values yield to unread deletes and touches after this time,
            unless the key is new to the cluster. 0 if they do not.
    """

    conflicts: Conflicts
    is_own: bool = False
    known_until_ms: int = -1
    undelete: bool = False
    replace: bool = False
    before_ms: int | None = None
    roll_back: bool = False
    is_consistent: bool = False
    update_bytes_max: int = 0
    yields_after_ms: int = 0

    @property
    def roll_back_ms(self) -> int | None:
        """`before_ms` in a roll-back, and otherwise None."""
        return self.before_ms if self.roll_back else None


def decide(
    dumped: DumpedState, held: bytes, rules: RestoreRules, now_ms: int
) -> tuple[Verdict, bytes]:
    """The verdict, and the encoded state to store; b"" if there is none, or an update makes it."""
    if 0 <= now_ms < dumped.plain_until_ms:
        if held == dumped.encoded:
            return "identical", held
        if decided := _decide_plain_value(dumped.encoded, held, rules, now_ms):
            return decided
    old = DecodedState.of(decode_siblings(dumped.encoded), rules.conflicts, now_ms)
    live = DecodedState.of(decode_siblings(held), rules.conflicts, now_ms)
    if rules.roll_back_ms is None:
        return _restore(old, live, rules)
    verdict = judge_roll_back(old, live, rules.roll_back_ms, undelete=rules.undelete)
    if OUTCOMES[verdict] != "restored":
        return verdict, held if verdict == "identical" else b""
    is_plain = {not value.datatype_state for value in old.shown + live.shown}
    if rules.is_consistent:
        is_one_object = sum(value.is_alive(now_ms) for value in old.values) == 1
        return verdict if is_plain == {True} and is_one_object else "incompatible", b""
    if is_plain == {True}:
        written_ms = min(rules.roll_back_ms, now_ms)
        state = rolled_back_object(dumped.encoded, held, rules.conflicts, written_ms, now_ms)
        return verdict, state
    if not live.shown:
        return _restore(old, live, rules)
    is_too_large = 0 < rules.update_bytes_max < len(dumped.encoded)
    if True in is_plain or not dumped.is_datatype or is_too_large:
        return "incompatible", b""
    return verdict if rules.update_bytes_max else "unordered", b""


def _decide_plain_value(
    encoded: bytes, held: bytes, rules: RestoreRules, now_ms: int
) -> tuple[Verdict, bytes] | None:
    """The most common cases, without decoding. None if the key needs the general rules."""
    if (before_ms := rules.roll_back_ms) is not None:
        if rules.is_consistent:
            return None
        written_ms = min(before_ms, now_ms)
        changed = roll_back_single_object(encoded, held, rules.conflicts, before_ms, written_ms)
        return None if changed is None else ("rolled_back", changed)
    if held or 0 <= rules.known_until_ms < NEVER_MS:
        return None
    is_known = rules.known_until_ms == NEVER_MS
    if is_known and not rules.undelete:
        return "missing", b""
    state = give_plain_value_new_dot(encoded) if rules.is_own else encoded
    if is_known:
        return "undeleted", _yielding_state(decode_siblings(state), EMPTY, rules)
    return "created", state


def _restore(old: DecodedState, live: DecodedState, rules: RestoreRules) -> tuple[Verdict, bytes]:
    restore = partial(
        restore_decoded,
        old,
        live,
        rules.conflicts,
        is_own=rules.is_own,
        undelete=rules.undelete,
        before_ms=rules.before_ms,
    )
    outcome, state = restore(replace=False)
    is_known = old.written_ms <= rules.known_until_ms
    if outcome in ("restored", "conflict") and is_known and not (live.shown or rules.undelete):
        return "missing", b""
    verdict: Verdict
    if outcome == "kept":
        verdict = "identical" if have_same_values(old, live) else "newer"
    elif outcome == "restored" and live.shown:
        verdict = "updated"
    elif outcome == "restored":
        is_missing = live.stored.is_empty or live.is_placeholder
        verdict = "created" if is_missing and not is_known else "undeleted"
    elif outcome == "deleted" and live.shown:
        verdict = "recreated"
    elif outcome == "conflict" and rules.replace:
        outcome, state = restore(replace=True)
        verdict = "replaced" if outcome == "restored" else "changed"
    else:
        verdict = outcome
    if state is None:
        return verdict, b""
    if verdict == "created" or outcome == "kept":
        return verdict, encode_siblings(state)
    return verdict, _yielding_state(state, live.stored, rules)


def _yielding_state(restored: Siblings, held: Siblings, rules: RestoreRules) -> bytes:
    """Encode a state whose new values yield to the deletes and touches that `held` lacks."""
    if rules.yields_after_ms:
        restored = with_restore_entries(restored, held, rules.yields_after_ms)
    return encode_siblings(restored)
