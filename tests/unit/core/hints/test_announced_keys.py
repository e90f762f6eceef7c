"""A replica never overlooks a key that has a hint, whatever its filter and memory hold."""

import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.hints.announced_keys import AnnouncedKeys
from dynamo.core.hints.key_filter import FILTER_BYTES, KeyFilter, position_and_fingerprint
from dynamo.errors import CodecError

KEYS = [b"key-%d" % number for number in range(6)]
STEPS = st.tuples(st.sampled_from(["hint", "ask", "reply"]), st.sampled_from(KEYS))


def position_of(key):
    return position_and_fingerprint(key)[0]


def filter_of(keys):
    key_filter = KeyFilter()
    for key in keys:
        key_filter.add(position_of(key))
    return key_filter


@given(st.lists(STEPS, max_size=30), st.integers(1, 8))
def test_key_with_an_announced_hint_is_always_awaited(steps, remembered_max):
    announced = AnnouncedKeys(KeyFilter(), now_s=0)
    hinted = set()
    replies_in_flight = []
    for step, key in steps:
        if step == "hint":
            hinted.add(key)
            announced.renew([position_of(key)], now_s=0)
        elif step == "ask":
            hinted.discard(key)
            replies_in_flight.append((key, announced.version))
        elif replies_in_flight:
            delivered, version = replies_in_flight.pop(0)
            announced.record_delivered([delivered], version, remembered_max)
        assert hinted <= set(announced.select_awaited(KEYS))


def test_delivered_key_is_not_awaited_again():
    announced = AnnouncedKeys(filter_of(KEYS[:2]), now_s=0)
    announced.record_delivered(KEYS[:1], announced.version, 10)
    assert announced.select_awaited(KEYS) == [KEYS[1]]


def test_replies_from_before_a_move_are_forgotten_even_if_they_arrive_after_it():
    announced = AnnouncedKeys(filter_of(KEYS[:2]), now_s=0)
    asked_version = announced.version
    announced.record_delivered(KEYS[:1], asked_version, 10)
    announced.forget_deliveries()
    announced.record_delivered(KEYS[1:2], asked_version, 10)
    assert announced.select_awaited(KEYS) == KEYS[:2]


def test_delivery_does_not_hide_another_key_at_the_same_position():
    by_position = {}
    for number in range(10**5):
        key = b"%d" % number
        if (other := by_position.setdefault(position_of(key), key)) != key:
            break
    announced = AnnouncedKeys(filter_of([key, other]), now_s=0)
    announced.record_delivered([key], announced.version, 10)
    assert announced.select_awaited([key, other]) == [other]


def test_union_of_filters_survives_encoding():
    encoded = KeyFilter.encode_union([filter_of(KEYS[:2]), filter_of(KEYS[2:3])])
    assert AnnouncedKeys(KeyFilter.decode(encoded), now_s=0).select_awaited(KEYS) == KEYS[:3]


@pytest.mark.parametrize(
    "encoded",
    [b"garbage", zlib.compress(b"short"), zlib.compress(bytes(10 * FILTER_BYTES))],
    ids=["garbage", "short", "long"],
)
def test_invalid_filter_is_rejected(encoded):
    with pytest.raises(CodecError):
        KeyFilter.decode(encoded)


@pytest.mark.parametrize("position", [-1, 8 * FILTER_BYTES])
def test_invalid_position_is_rejected(position):
    with pytest.raises(CodecError):
        AnnouncedKeys(KeyFilter(), now_s=0).renew([position], now_s=0)
