"""Changing a bucket's conflict policy does not change whether a key is deleted."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.encoding.codec import (
    decode_value,
    encode_siblings,
    encode_value,
    with_write_and_expiry_times,
)
from dynamo.core.objects.conflicts import (
    Liveness,
    context_of_hidden_values,
    liveness_of,
    visible_values,
)
from dynamo.core.objects.dead_keys import death_ms, is_collectable, tombstone_for
from dynamo.core.objects.touches import make_touch_marker, state_after_touch
from dynamo.core.objects.views import object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import BadRequest

SIBLINGS, LATEST, LAST_WRITE_WINS, CAUSAL = Conflicts
RECORDED = [SIBLINGS, LATEST, LAST_WRITE_WINS]
"""The policies that a value can record. `CAUSAL` stores each value with one of the first two."""

DELETED, EXPIRES = {"deleted": True}, {"expires_at_ms": 50}


def concurrent(*writes):
    """A state of values, each given as its policy and further fields, the oldest first."""
    state = EMPTY
    for at, (policy, fields) in enumerate(writes):
        value = encode_value(Value(body=b"%d" % at, modified_at_ms=at, **fields), policy=policy)
        state = state.write(b"actor__%d" % (9 - at), value, {}, 0)
    return state


def shown(state, policy, now_ms=60):
    return sorted(int(v.body) for _, v in visible_values(state, policy) if v.is_alive(now_ms))


@pytest.mark.parametrize("now", Conflicts)
@pytest.mark.parametrize("end", [DELETED, EXPIRES])
@pytest.mark.parametrize("then", [LATEST, LAST_WRITE_WINS])
@pytest.mark.parametrize("older", [LATEST, None])
def test_hidden_value_does_not_reappear_when_newer_value_is_deleted_or_expires(
    older, then, end, now
):
    state = concurrent((older, {}), (then, end))
    assert shown(state, now) == []
    assert liveness_of(encode_siblings(state), now, 60) is Liveness.DEAD
    assert death_ms(encode_siblings(state)) == end.get("expires_at_ms", 0)


@pytest.mark.parametrize("now", Conflicts)
@pytest.mark.parametrize("end", [DELETED, EXPIRES])
@pytest.mark.parametrize(("older", "then"), [(SIBLINGS, LATEST), (LATEST, SIBLINGS)])
def test_value_written_under_siblings_policy_is_not_hidden_by_timestamp(older, then, end, now):
    state = concurrent((older, {}), (then, end))
    assert shown(state, now) == shown(state, now, now_ms=40)[:1] == [0]


def test_bucket_policy_applies_if_none_is_recorded():
    state = concurrent((None, {}), (None, DELETED))
    assert (shown(state, LATEST), shown(state, CAUSAL), shown(state, SIBLINGS)) == ([], [], [0])
    assert death_ms(encode_siblings(state)) is None
    assert context_of_hidden_values(state, SIBLINGS, 60) == {}
    assert (
        death_ms(encode_siblings(state.supersede(context_of_hidden_values(state, LATEST, 60)))) == 0
    )
    assert context_of_hidden_values(concurrent((None, {}), (None, EXPIRES)), LATEST, 40) == {}


def test_siblings_policy_shows_live_conflicts_and_write_after_delete():
    assert shown(concurrent((LATEST, {}), (LATEST, EXPIRES)), SIBLINGS, now_ms=40) == [0, 1]
    assert shown(concurrent((LATEST, {}), (LATEST, DELETED), (LATEST, {})), SIBLINGS) == [2]


def test_causal_policy_shows_all_siblings_and_the_newest_overwrite():
    state = concurrent((SIBLINGS, {}), (None, {}), (LATEST, {}), (LATEST, {}), (SIBLINGS, {}))
    assert shown(state, CAUSAL) == [0, 3, 4]


def test_late_older_value_stays_hidden_after_touch_or_eviction():
    both = concurrent((LATEST, {}), (LATEST, {}))
    newer = Siblings({b"actor__8": both.entries[b"actor__8"]})
    touch = encode_value(make_touch_marker(50))
    touched = state_after_touch(newer, b"actor__8", 1, touch, {}, LATEST, 0)
    evicted = newer.write(b"actor__8", tombstone_for(newer), newer.version_vector(), 1)
    assert shown(touched.merge(both), SIBLINGS) == shown(evicted.merge(both), SIBLINGS) == []


@pytest.mark.parametrize(
    ("policy", "now"), [*zip(RECORDED, RECORDED, strict=True), (SIBLINGS, CAUSAL), (LATEST, CAUSAL)]
)
@pytest.mark.parametrize("ends", [[EXPIRES], [EXPIRES, EXPIRES], [EXPIRES, DELETED]])
def test_reclaiming_expired_values_does_not_change_reads(policy, now, ends):
    def read(state):
        view = object_view_of(state, now, lambda: 60)
        return view.exists and sorted(value.deleted for _, value in view.values)

    expired = concurrent(*((policy, end) for end in ends))
    tombstone = tombstone_for(expired, has_expired=True)
    reclaimed = expired.write(b"actor__1", tombstone, expired.version_vector(), 0)
    value = encode_value(Value(body=b"new", modified_at_ms=55), policy=policy)
    written = EMPTY.write(b"actor__2", value, {}, 0)
    assert not read(reclaimed)
    assert read(reclaimed.merge(written)) == read(expired.merge(written))


ENDS = st.sampled_from([{}, DELETED, EXPIRES, {"expires_at_ms": 70}])


@given(st.lists(st.tuples(st.sampled_from(RECORDED), ENDS), min_size=1, max_size=5))
def test_conflict_policies_agree_on_whether_key_exists(writes):
    state = concurrent(*writes)
    for now_ms in (40, 60, 80):
        is_gone = is_collectable(encode_siblings(state), now_ms)
        assert {not shown(state, policy, now_ms) for policy in Conflicts} == {is_gone}
        assert (
            {*shown(state, SIBLINGS, now_ms)}
            >= {*shown(state, CAUSAL, now_ms)}
            >= {
                at
                for at, (policy, end) in enumerate(writes)
                if policy is SIBLINGS and Value(body=b"", **end).is_alive(now_ms)
            }
        )


@pytest.mark.parametrize("policy", [SIBLINGS, LATEST, None])
@pytest.mark.parametrize("size", [0, 31, 32, 255, 256, 65_535])
def test_policy_encoding_is_backward_compatible(policy, size):
    value = Value(body=b"", content_type="t" * size, expires_at_ms=5)
    encoded = encode_value(value, policy=policy)
    assert msgpack.unpackb(encoded[4:]) == msgpack.unpackb(encode_value(value)[4:])
    for one in (
        encoded,
        with_write_and_expiry_times(encoded, 1, None),
        encode_value(decode_value(encoded)),
    ):
        # A value without a recorded policy competes by time too.
        assert decode_value(one).policy is (None if policy is LATEST and size > 255 else policy)


def test_content_type_must_leave_room_for_a_policy():
    value = Value(body=b"", content_type="t" * 65_536)
    assert decode_value(encode_value(value)) == value
    with pytest.raises(BadRequest, match="at most 65535 bytes, got 65536"):
        encode_value(value, policy=SIBLINGS)
