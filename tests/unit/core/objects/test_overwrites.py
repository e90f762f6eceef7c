"""What a read shows under the default policy, and that hidden overwrites stay hidden."""

from dynamo.core.encoding.codec import decode_value, encode_value, with_policy
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.dead_keys import tombstone_for
from dynamo.core.objects.overwrites import context_of_beaten_overwrites
from dynamo.core.values import Conflicts, Value
from dynamo.core.versioning.siblings import Siblings

A, B, C = (bytes([number]) * 8 for number in (1, 2, 3))


def overwrite(at_ms, **fields):
    value = Value(body=b"%d" % at_ms, modified_at_ms=at_ms, **fields)
    return encode_value(value, policy=Conflicts.LATEST)


def sibling(at_ms, **fields):
    return with_policy(overwrite(at_ms, **fields), Conflicts.SIBLINGS)


def state_of(*values):
    return Siblings({actor: (1, (value,)) for actor, value in zip((A, B, C), values, strict=False)})


def shown(state):
    return [value.modified_at_ms for _, value in visible_values(state, Conflicts.CAUSAL)]


def test_read_shows_all_siblings_and_the_newest_overwrite():
    assert shown(state_of(sibling(1), overwrite(3), overwrite(2))) == [1, 3]
    assert shown(state_of(sibling(1), overwrite(3, deleted=True), overwrite(2))) == [1, 3]
    assert shown(state_of(sibling(1), sibling(1))) == [1, 1]


def test_context_that_covers_the_winner_also_replaces_the_overwrites_that_it_hid():
    state = state_of(sibling(1), overwrite(3), overwrite(2))
    assert context_of_beaten_overwrites(state, {B: 1}) == {B: 1, C: 1}
    assert context_of_beaten_overwrites(state, {C: 1}) == {C: 1}
    assert context_of_beaten_overwrites(state, {A: 1}) == {}


def test_tombstone_of_expired_values_hides_no_further_overwrite():
    expired = state_of(overwrite(1, expires_at_ms=5), sibling(3, expires_at_ms=5))
    tombstone = tombstone_for(expired, has_expired=True)
    assert decode_value(tombstone).policy is Conflicts.LATEST
    assert shown(state_of(tombstone, overwrite(2))) == [2]
