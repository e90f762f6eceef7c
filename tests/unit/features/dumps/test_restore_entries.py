"""A dump may contain a delete or touch that raced with an earlier restore of its key."""

import pytest

from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.expiry.restore_entries import with_restore_entries
from dynamo.core.ids import Key, encode_key
from dynamo.core.objects.touches import make_touch_marker, state_after_touch
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.states import validate_states

FIRST_START_MS = 100
RACE_MS = 110
SECOND_START_MS = 200
TOUCHED_EXPIRY_MS = 9000


def written(state, actor, context, **fields):
    value = Value(**{"body": b"", "policy": Conflicts.SIBLINGS, **fields})
    return state.write(actor, encode_value(value), context, 0)


OLD = written(EMPTY, b"far away", {}, body=b"old", modified_at_ms=1)
NEWER = written(OLD, b"far away", OLD.version_vector(), body=b"restored", modified_at_ms=2)
RESTORED = with_restore_entries(NEWER, OLD, FIRST_START_MS)


def after_racing_touch():
    marker = encode_value(make_touch_marker(TOUCHED_EXPIRY_MS))
    touched = state_after_touch(OLD, b"original", 0, marker, {}, Conflicts.SIBLINGS, RACE_MS)
    return touched.merge(RESTORED)


def after_racing_delete_and_put():
    deleted = written(OLD, b"original", OLD.version_vector(), deleted=True, modified_at_ms=RACE_MS)
    return written(deleted.merge(RESTORED), b"original", {}, body=b"put", modified_at_ms=120)


def shown(state):
    values = [value for _, value in values_with_expiry(state) if not value.deleted]
    return sorted((value.body, value.expires_at_ms) for value in values)


@pytest.mark.parametrize(
    "held",
    [OLD, written(OLD, b"this one", {}, body=b"local", modified_at_ms=150)],
    ids=["older state", "concurrent sibling"],
)
@pytest.mark.parametrize(
    ("dumped", "expected"),
    [
        (after_racing_touch(), [(b"restored", TOUCHED_EXPIRY_MS)]),
        (after_racing_delete_and_put(), [(b"put", None)]),
    ],
    ids=["touch", "delete"],
)
def test_restore_keeps_the_effect_of_a_change_that_raced_with_an_earlier_one(
    dumped, expected, held
):
    assert shown(dumped) == expected
    [state] = validate_states([encode_key(Key(b"t", b"b", b"k"))], [encode_siblings(dumped)])
    rules = RestoreRules(
        Conflicts.SIBLINGS, before_ms=SECOND_START_MS, yields_after_ms=SECOND_START_MS
    )
    verdict, encoded = decide(state, encode_siblings(held), rules, SECOND_START_MS)
    assert verdict == "updated"
    stored = held.merge(decode_siblings(encoded))
    local = [] if held is OLD else [(b"local", None)]
    assert shown(stored) == local + expected
    assert decide(state, encode_siblings(stored), rules, SECOND_START_MS)[0] in (
        "identical",
        "newer",
    )
