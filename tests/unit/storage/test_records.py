"""Storage keys and sealed records."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import Corrupted
from dynamo.storage.engine import KEY_BYTES_MAX
from dynamo.storage.records import prefix_range_end, seal, storage_key_of, unseal

pytestmark = pytest.mark.core

PREFIX = b"\x00\x07"
PLAIN_KEY_BYTES_MAX = KEY_BYTES_MAX - 1 - len(PREFIX)

# Around the length where a storage key is cut, and few different bytes, to find collisions.
keys = st.one_of(
    st.binary(min_size=1, max_size=40),
    st.builds(
        lambda length, tail: b"k" * length + tail,
        st.integers(PLAIN_KEY_BYTES_MAX - 20, KEY_BYTES_MAX + 40),
        st.binary(max_size=20),
    ),
)


@given(keys, st.binary(max_size=100))
def test_seal_round_trips(key, payload):
    place = storage_key_of(PREFIX, key)
    assert unseal(place, len(PREFIX), seal(place, key, payload)) == (key, payload)


@given(keys, keys)
def test_different_keys_have_different_storage_keys(one, other):
    assert (storage_key_of(PREFIX, one) == storage_key_of(PREFIX, other)) == (one == other)


@given(keys)
def test_storage_key_has_prefix_and_fits_engine(key):
    place = storage_key_of(PREFIX, key)
    assert len(place) <= KEY_BYTES_MAX
    assert place.startswith(PREFIX + key[:400])


def test_only_long_keys_are_truncated():
    key = b"k" * PLAIN_KEY_BYTES_MAX
    assert storage_key_of(PREFIX, key) == PREFIX + key
    cut = storage_key_of(PREFIX, key + b"k")
    assert len(cut) == KEY_BYTES_MAX
    assert cut != PREFIX + key + b"k"


@given(keys, st.binary(min_size=1, max_size=50), st.integers(min_value=0), st.integers(1, 255))
def test_changed_byte_is_detected(key, payload, where, change):
    place = storage_key_of(PREFIX, key)
    record = bytearray(seal(place, key, payload))
    record[where % len(record)] ^= change
    with pytest.raises(Corrupted):
        unseal(place, len(PREFIX), bytes(record))


@given(keys, st.binary(max_size=50), st.integers(min_value=0))
def test_truncated_record_is_detected(key, payload, length):
    place = storage_key_of(PREFIX, key)
    record = seal(place, key, payload)
    with pytest.raises(Corrupted):
        unseal(place, len(PREFIX), record[: length % len(record)])


def test_record_for_other_storage_key_is_rejected():
    record = seal(storage_key_of(PREFIX, b"one"), b"one", b"payload")
    with pytest.raises(Corrupted):
        unseal(storage_key_of(PREFIX, b"two"), len(PREFIX), record)


@given(st.binary(max_size=4), st.binary(max_size=6))
def test_prefix_range_end_bounds_keys_with_prefix(prefix, key):
    stop = prefix_range_end(prefix)
    begins = key.startswith(prefix)
    between = key >= prefix and (stop is None or key < stop)
    assert begins == between
