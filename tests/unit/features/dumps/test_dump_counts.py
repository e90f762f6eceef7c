"""States with too many items are rejected before they are decoded."""

import struct
import tracemalloc
from contextlib import contextmanager

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.datatypes.content import Content, ContentNode, Kind, Presence, Sketch, Text
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding import codec
from dynamo.core.encoding.codec import decode_siblings, decode_value, encode_siblings, encode_value
from dynamo.core.encoding.packed_items import count_msgpack_items
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import VALUE_ENTRIES_MAX, Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules import counts
from dynamo.features.dumps.rules.contents import (
    BUCKETS_MAX,
    BucketEntry,
    DumpHeader,
    decode,
    encode,
)
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.states import validate_states
from tests.unit.features.dumps.dump_samples import KEY, A, header_of

PLAIN = Value(body=b"", content_type="a/b")


@contextmanager
def refused_within(size_bytes, error, match):
    tracemalloc.start()
    try:
        with pytest.raises(error, match=match):
            yield
        assert tracemalloc.get_traced_memory()[1] < size_bytes
    finally:
        tracemalloc.stop()


def state_of(*values):
    return encode_siblings(Siblings({A: (len(values), tuple(map(encode_value, values)))}))


def claiming(siblings):
    return struct.pack(">I8sQI", 20, A, siblings, siblings) + b"\0\0\0\2ab" * siblings


def set_of(*members):
    root = ContentNode((), {member: ContentNode((Presence(A, 1),)) for member in members})
    return encode_version(DatatypeVersion({A: 1}, [Content(Kind.SET, root)]), 1)


def test_sibling_limit_is_checked_before_decoding():
    in_a_dump, from_a_peer = claiming(counts.KEY_ENTRIES_MAX), claiming(codec.STATE_ENTRIES_MAX)
    with refused_within(10**5, BadRequest, "siblings and writers"):
        validate_states([KEY], [in_a_dump])
    with refused_within(10**5, CodecError, "actors and values"):
        decode_siblings(from_a_peer)


def test_sibling_limit_applies_to_whole_page(monkeypatch):
    monkeypatch.setattr(counts, "PAGE_ENTRIES_MAX", 10)
    keys, states = [KEY + b"1", KEY + b"2"], [state_of(*[PLAIN] * 5)] * 2
    assert validate_states(keys[:1], states[:1])
    with pytest.raises(BadRequest, match="siblings and writers"):
        validate_states(keys, states)


def test_nested_array_limit_is_checked_before_decoding():
    head = msgpack.packb([[[[0]] * 1000] * 100])
    with refused_within(10 * len(head), CodecError, "items"):
        decode_value(len(head).to_bytes(4) + head)


def test_maximum_metadata_can_be_restored():
    pairs = (("a_bin", "b"),) * VALUE_ENTRIES_MAX
    links = ((b"a", b"b", b"c"),) * VALUE_ENTRIES_MAX
    value = Value(body=b"\xc1" * 2**22, content_type="a/b", meta=pairs, indexes=pairs, links=links)
    assert validate_states([KEY], [state_of(value)])


@pytest.mark.parametrize(
    "value",
    [
        set_of(*(b"%d" % number for number in range(100))),
        Value(body=b"", content_type="a/b", meta=(("a", "b"),) * 200),
    ],
    ids=["members", "metadata"],
)
def test_item_limit_applies_across_siblings(monkeypatch, value):
    monkeypatch.setattr(counts, "KEY_ITEMS_MAX", 1000)
    assert validate_states([KEY], [state_of(value)])
    with pytest.raises(BadRequest, match="1000 items"):
        validate_states([KEY], [state_of(value, value)])


def concurrent_hashes(writers, fields):
    """The state of a hash after each writer has concurrently changed the same field."""
    common = {b"%d" % at: ContentNode((Text(A, 1, 1, b"v"),)) for at in range(fields)}
    entries = {A: (1, ())}
    for actor in (b"%08d" % writer for writer in range(writers)):
        root = ContentNode((), {**common, b"0": ContentNode((Text(actor, 1, 2, actor),))})
        version = DatatypeVersion({A: 1, actor: 1}, [Content(Kind.HASH, root)], 3)
        entries[actor] = 1, (encode_value(encode_version(version, 2)),)
    return encode_siblings(Siblings(entries))


@pytest.mark.parametrize(
    "scale", [500, pytest.param(1, marks=[pytest.mark.thorough, pytest.mark.timeout(600)])]
)
def test_hundred_maximum_size_hash_siblings_are_restored(monkeypatch, scale):
    monkeypatch.setattr(counts, "KEY_ITEMS_MAX", counts.KEY_ITEMS_MAX // scale)
    encoded = concurrent_hashes(100, MEMBERS_MAX // scale)
    [state] = validate_states([KEY], [encoded])
    result = decide(state, b"", RestoreRules(Conflicts.SIBLINGS), 3)
    assert result == ("created", encoded)


def test_item_limit_stops_growing_with_the_number_of_siblings(monkeypatch):
    monkeypatch.setattr(counts, "KEY_ITEMS_MAX", 8000)
    with pytest.raises(BadRequest, match="32000 items"):
        validate_states([KEY], [concurrent_hashes(200, 20)])


def test_siblings_too_costly_to_merge_are_rejected():
    with pytest.raises(BadRequest, match="to merge"):
        validate_states([KEY], [state_of(*(set_of(b"%d" % n) for n in range(1100)))])
    sketch = Content(Kind.HLL, ContentNode((Sketch(A, 1, bytes(2**17)),)))
    with pytest.raises(BadRequest, match="precision"):
        validate_states([KEY], [state_of(encode_version(DatatypeVersion({A: 1}, [sketch]), 1))])


def test_bucket_limit_is_checked_before_decoding():
    encoded = encode(header_of([BucketEntry(b"", b"", b"")] * (BUCKETS_MAX + 1)))
    with refused_within(10**5, BadRequest, "length"):
        decode(encoded, DumpHeader)


@given(st.binary(max_size=30))
def test_count_msgpack_items_handles_arbitrary_bytes(packed):
    try:
        assert count_msgpack_items(packed, 100) >= bool(packed)
    except CodecError:
        with pytest.raises(ValueError):
            msgpack.unpackb(packed)
