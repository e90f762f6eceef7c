"""The encoding of objects and their stamps in consistent buckets."""

import pytest

from dynamo.core.encoding.codec import (
    consistent_version_of,
    decode_value,
    encode_siblings,
    encode_value,
    is_tombstone,
    stamp_of,
    with_stamp_and_version,
    without_stamp,
)
from dynamo.core.ids import Actor, Dot, Key, encode_key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.dead_keys import is_dead, tombstone_for
from dynamo.core.values import Conflicts, Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.core.versioning.stamps import ballot_of_ordered_update, next_paxos_term, stamp_after
from dynamo.features.dumps.rules.states import validate_states

A, B = Actor(b"a" * 8), Actor(b"b" * 8)
VERSION = Dot(A, 7)
LOW, HIGH = (
    stamp_after(b"", ballot_of_ordered_update(b"ours", 1, next_paxos_term(b"", 1)), at)
    for at in (1, 2)
)

VALUES = [
    Value(body=b""),
    Value(body=b"\xc4" * 1000, content_type="", modified_at_ms=2**40, expires_at_ms=2**41),
    Value(body=b"x", meta=(("a", "b"),), indexes=(("user_bin", "ann"),)),
    Value(body=b"", deleted=True),
]


@pytest.mark.parametrize("value", VALUES, ids=["empty", "expiring", "indexed", "tombstone"])
@pytest.mark.parametrize("compress", [False, True])
def test_stamp_does_not_affect_decoded_value(value, compress):
    plain = encode_value(value, compress=compress)
    ordered = with_stamp_and_version(with_stamp_and_version(plain, LOW, Dot(B, 1)), HIGH, VERSION)
    assert (stamp_of(ordered), consistent_version_of(ordered)) == (HIGH, VERSION)
    assert decode_value(ordered) == decode_value(memoryview(ordered)) == value
    assert decode_value(without_stamp(ordered)) == value
    assert consistent_version_of(plain) is consistent_version_of(without_stamp(ordered)) is None


def test_body_is_not_mistaken_for_stamp():
    order = with_stamp_and_version(encode_value(Value(body=b"")), HIGH, VERSION)[-55:]
    value = Value(body=order, expires_at_ms=1)
    assert consistent_version_of(encode_value(value)) is None
    assert decode_value(encode_value(value)) == value


def test_tombstone_of_expired_object_still_hides_lower_stamp():
    expired = with_stamp_and_version(encode_value(Value(body=b"x", expires_at_ms=1)), HIGH, VERSION)
    tombstone = tombstone_for(Siblings({A: (7, (expired,))}))
    stranded = with_stamp_and_version(
        encode_value(Value(body=b"y", modified_at_ms=9)), LOW, Dot(B, 1)
    )
    both = Siblings({A: (8, (tombstone,)), B: (1, (stranded,))})
    assert is_tombstone(tombstone)
    assert [value.deleted for _, value in visible_values(both, Conflicts.LATEST)] == [True]
    assert is_dead(encode_siblings(both), 5)


@pytest.mark.parametrize("content_type", ["", "text/plain"])
def test_dumped_object_with_stamp_is_valid(content_type):
    value = with_stamp_and_version(
        encode_value(Value(body=b"x", content_type=content_type)), HIGH, VERSION
    )
    page = [encode_key(Key(b"t", b"b", b"k"))], [encode_siblings(Siblings({A: (7, (value,))}))]
    assert validate_states(*page)
