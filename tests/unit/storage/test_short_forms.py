"""Records in a short form decode to exactly the state that was sealed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.datatypes.content import Content, ContentNode, ExpiryDot, Kind, Text
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import Corrupted
from dynamo.storage.records import seal, unseal, unseal_large_record

pytestmark = pytest.mark.core

PLACE, KEY, NOW_MS = b"\0\7k", b"k", 1_700_000_000_000


def after_set(actor, counter, others, text, at_ms, stamp):
    root = ContentNode((Text(actor, counter, NOW_MS, text),))
    content = Content(Kind.STRING, root, NOW_MS, at_ms, ExpiryDot(actor, counter, NOW_MS))
    others = {one: seen for one, seen in others.items() if one != actor}
    value = encode_version(
        DatatypeVersion({**others, actor: counter}, [content], 3, stamp=stamp), NOW_MS
    )
    return encode_siblings(EMPTY.write(actor, encode_value(value), others, counter - 1))


def exactly(size):
    return st.binary(min_size=size, max_size=size)


states = st.builds(
    after_set,
    exactly(8),
    st.integers(1, 2**32 - 1),
    st.dictionaries(exactly(8), st.integers(1, 2**48), max_size=7),
    st.binary(max_size=40).map(lambda text: text.ljust(200, b"%")),
    st.none() | st.integers(NOW_MS, 2**53),
    exactly(18) | exactly(36),
)


@given(states)
def test_redis_set_state_is_stored_compactly_and_round_trips(state):
    record = seal(PLACE, KEY, state, True)
    assert len(record) <= len(seal(PLACE, KEY, state)) - 70
    assert (
        unseal(PLACE, 2, record)
        == unseal_large_record(PLACE, 2, memoryview(record))
        == (KEY, state)
    )


@given(states, st.integers(0, 700), st.integers(0, 2), st.binary(max_size=2))
def test_payload_resembling_short_form_round_trips(state, at, count, noise):
    payload = state[:at] + noise + state[at + count :]
    assert unseal(PLACE, 2, seal(PLACE, KEY, payload, True)) == (KEY, payload)


def test_corruption_of_any_byte_is_detected():
    record = seal(PLACE, KEY, after_set(b"actor--a", 1, {}, bytes(200), None, bytes(18)), True)
    for at in range(len(record)):
        damaged = record[:at] + bytes([record[at] ^ 1]) + record[at + 1 :]
        assert unseal_large_record(PLACE, 2, damaged) is None
        with pytest.raises(Corrupted):
            unseal(PLACE, 2, damaged)


@pytest.mark.parametrize(
    ("others", "start"),
    [
        (
            {},
            "221d20b4eeb6763f006163746f722d2d610000012c01611a018bcfe56800cf0000018bcfe568052c"
            "12000102030405060708090a0b0c0d0e0f1011cd012cc4c8",
        ),
        (
            {b"actor--b": 2},
            "9fc58629d8f5007e01286163746f722d2d61000000000000012c000000016163746f722d2d620000"
            "00000000000200000000016c1a018bcfe56800cf0000018bcfe56805371200010203040506070809"
            "0a0b0c0d0e0f101182c4086163746f722d2d6202c4086163746f722d2d61cd012c6163746f722d2d"
            "61cd012cc4c8",
        ),
    ],
)
def test_stored_records_stay_readable(others, start):
    state = after_set(b"actor--a", 300, others, bytes(200), NOW_MS + 5, bytes(range(18)))
    assert unseal(PLACE, 2, bytes.fromhex(start) + bytes(200)) == (KEY, state)
