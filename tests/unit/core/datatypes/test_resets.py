"""Retention of the metadata for counter resets and winning deletes."""

import itertools

import pytest

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import content_of, decoded_siblings_of
from dynamo.core.datatypes.merging.resets import KEPT_MS
from dynamo.core.datatypes.operations import (
    AddInteger,
    AddScores,
    Assign,
    Delete,
    Remove,
    SetText,
    Touch,
)
from dynamo.core.datatypes.updates import has_droppable_data
from dynamo.core.datatypes.versions import (
    DatatypeVersion,
    KeyCreations,
    decode_version,
    encode_version,
    resets_of,
)
from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.objects.dead_keys import is_collectable, is_dead, tombstone_for
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import CodecError
from tests.unit.core.datatypes.model import Replica, read


def regions(count=2, *, deletes_win=False):
    actors = itertools.count(1)
    made = [Replica(actors, 0, 4) for _ in range(count)]
    for one in made:
        one.deletes_win = deletes_win
    return made


def resets(replica):
    return [reset for value in decoded_siblings_of(replica.state) for reset in resets_of(value)]


def test_counter_resets_are_dropped_once_actor_has_seen_them():
    counting, removing = regions()
    for number in range(50):
        counting.run(AddInteger(Kind.HASH, 1, (b"%d" % number,)), 1000)
        removing.take(counting.state)
        removing.run(Remove(Kind.HASH, (b"%d" % number,)), 1000)
        counting.take(removing.state)
        assert len(resets(removing)) == 1


def test_reset_of_departed_actor_is_kept_for_retention_period():
    gone, removing = regions()
    gone.run(AddInteger(Kind.STRING, 1), 1000)
    removing.take(gone.state)
    removing.run(Delete(), 1000)
    for settled_ms, kept in (0, 1), (KEPT_MS, 1), (KEPT_MS + 1000, 0):
        assert has_droppable_data(removing.state, settled_ms) == (not kept)
        removing.run(AddInteger(Kind.STRING, 1), 2 * KEPT_MS, settled_ms=settled_ms)
        assert len(resets(removing)) == kept


def test_delete_resets_counter_whose_running_total_overflows():
    counting, removing = regions()
    counting.run(AddInteger(Kind.STRING, 2**62), 1000)
    for _ in range(5):
        removing.take(counting.state)
        removing.run(Delete(), 1000)
        counting.run(AddInteger(Kind.STRING, 1), 1000)
        counting.take(removing.state)
        assert (content := read(counting.state, 1000)) is None or content.value == b"1"
        counting.run(AddInteger(Kind.STRING, 2**62), 1000)


def test_delete_wins_policy_holds_after_recreated_key_is_evicted():
    saving, leaving = regions()
    leaving.deletes_win = True
    leaving.run(SetText(b"ann"), 1000)
    saving.take(leaving.state)
    saving.run(SetText(b"ann, saved"), 3000)
    leaving.run(Delete(), 2000)
    leaving.run(SetText(b"bob", expires_at_ms=5000), 4000)
    full = leaving.state
    saving.take(
        full.write(leaving.actor, tombstone_for(full), full.version_vector(), leaving.floor)
    )
    assert read(saving.state, 9000) is None


def test_partly_collected_tombstone_does_not_hide_new_key():
    eu, us = regions(deletes_win=True)
    ahead_ms = 300_000
    eu.run(Delete(), 1000 + ahead_ms)
    us.take(eu.state)
    if is_collectable(encode_siblings(us.state), 120_000):
        us.state = EMPTY  # collected here, and not yet in eu
    us.restart()  # another of its nodes
    us.run(SetText(b"bob"), 120_000)
    us.take(eu.state)
    assert read(us.state, 120_000) is not None


@pytest.mark.slow
def test_deleting_large_key_keeps_concurrent_increments():
    eu, us, asia = regions(3)
    scores = AddScores(tuple((b"%d" % n, 1.0) for n in range(6000)), increments=True)
    for one in us, asia:
        one.run(scores, 1000)
        eu.take(one.state)
    eu.run(Delete(), 2000)
    us.run(scores, 3000)
    eu.take(us.state)
    assert len(read(eu.state, 3000).value) == 6000


def test_counter_reset_is_not_droppable_while_still_needed():
    counting, removing = regions()
    counting.run(AddInteger(Kind.STRING, 1), 1000)
    removing.take(counting.state)
    removing.run(Delete(), 1000)
    counting.run(AddInteger(Kind.STRING, 1), 1000)
    counting.take(removing.state)
    counting.run(AddInteger(Kind.STRING, 1), 9 * KEPT_MS, settled_ms=9 * KEPT_MS)
    assert not has_droppable_data(counting.state, 9 * KEPT_MS)


@pytest.mark.parametrize("expires_at_ms", [None, 14 * 86_400_000])
def test_key_removed_under_delete_wins_policy_is_collectable(expires_at_ms):
    eu, us = regions(deletes_win=True)
    eu.run(SetText(b"ann", None, expires_at_ms), 1000)
    us.take(eu.state)
    eu.run(SetText(b"saved", None, expires_at_ms), 2000)
    us.run(Delete(), 3000)
    us.take(eu.state)
    assert read(us.state, 4000) is None
    assert is_dead(encode_siblings(us.state), 4000)


def test_counter_with_extended_ttl_is_independent_of_sibling_order():
    a, b = regions()

    def hit(by):
        return AddInteger(Kind.STRING, by)

    a.run(hit(1), 13_000)
    b.run(hit(4), 13_001, touch=[Touch(15_001)])
    b.take(a.state)
    a.run(Touch(25_001), 16_001)
    a.take(b.state)
    b.run(hit(256), 16_501, touch=[Touch(26_001)])
    a.run(hit(4096), 17_002)
    values = decoded_siblings_of(a.state.merge(b.state))
    assert content_of(values, 17_002).value == content_of(values[::-1], 17_002).value == b"4353"


def test_delete_wins_policy_applies_to_key_in_encoding_3():
    eu, us = regions(deletes_win=True)
    eu.encoding = 3
    eu.run(Assign(Kind.HASH, {b"user": b"ann"}), 1000)
    eu.encoding = 4
    us.take(eu.state)
    eu.run(Assign(Kind.HASH, {b"user": b"saved"}), 2000)
    us.run(Delete(), 3000)
    us.take(eu.state)
    assert read(us.state, 4000) is None


def test_out_of_range_end_time_is_rejected():
    with pytest.raises(CodecError):
        decode_version(
            encode_version(DatatypeVersion({}, encoding=4, ended=KeyCreations([], 2**64 - 1)), 0)
        )
