"""Changes of one bucket are joined property by property, in any order."""

import random

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.buckets.bucket_changes import (
    JOINED_BYTES_MAX,
    BucketChanges,
    bucket_of_gossip_record_name,
    decode_changes,
    empty_bucket_changes,
    encode_changes,
    merge_bucket_change_gossip_records,
)
from dynamo.core.cluster.gossip_record_json import BODY_BYTES_MAX
from dynamo.core.cluster.gossip_records import (
    GOSSIP_RECORD_BYTES_MAX,
    GossipRecord,
    RecordRevision,
    encode_gossip_record,
)
from dynamo.core.ids import Bucket, NodeId
from dynamo.errors import CodecError
from tests.search import sized

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
BUCKET = Bucket(b"default", b"b")
NAME = b"p\7defaultb"


def joined(*changes):
    first, *others = (encode_changes(BUCKET, each) for each in changes)
    for other in others:
        first = merge_bucket_change_gossip_records(first, other)
    return decode_changes(first).properties()


def stored_before(properties, number, by=N1):
    """A gossip record in format 2."""
    return GossipRecord(NAME, RecordRevision(number, by).encode(), properties)


# -- the join ------------------------------------------------------------------------------------


def test_concurrent_changes_to_different_properties_are_kept():
    was = empty_bucket_changes(N1).with_properties({"n_val": 4}, N1)
    one, other = was.with_properties({"r": 1}, N1), was.with_properties({"w": 2, "n_val": 5}, N2)
    assert joined(one, other) == {"n_val": 5, "r": 1, "w": 2}


def test_later_property_change_wins():
    first = empty_bucket_changes(N3).with_properties({"r": 3}, N3)
    second = first.with_properties({"r": 1}, N1)
    assert joined(second, first) == {"r": 1}


def test_reset_drops_only_earlier_changes():
    was = empty_bucket_changes(N1).with_properties({"r": 1, "w": 1}, N1)
    reset = was.after_reset(N2)
    assert joined(was, reset) == {}
    assert joined(was, reset.with_properties({"w": 2}, N1)) == {"w": 2}


def test_reused_revision_after_disk_loss_converges():
    one, other = (
        empty_bucket_changes(N1).with_properties({"r": 1}, N1),
        empty_bucket_changes(N1).with_properties({"r": 2, "w": 1}, N1),
    )
    assert joined(one, other) == joined(other, one) == {"r": 2, "w": 1}


_VALUES = st.dictionaries(
    st.sampled_from(["a", "b", "\ud800", '"']), st.sampled_from([0, 1, True, "x", [1.5]])
)
_REVISIONS = st.builds(RecordRevision, number=st.integers(1, 4), by=st.sampled_from([N1, N2]))


@st.composite
def _gossip_records(draw):
    """Any changes that a node may have: several changes, resets, and gossip records of format 2."""
    if draw(st.booleans()):
        body = draw(st.sampled_from([b"{}", b'{"b":1,"a":1.50}', b'{"a": 0}']))
        return GossipRecord(NAME, draw(_REVISIONS).encode(), body)
    changes = BucketChanges(reset=draw(_REVISIONS)._replace(number=0), settings={})
    for by in draw(st.lists(st.sampled_from([N1, N2]), max_size=4)):
        given_ = draw(st.none() | _VALUES)
        changes = changes.after_reset(by) if given_ is None else changes.with_properties(given_, by)
    return encode_changes(BUCKET, changes)


@settings(max_examples=sized(100, thorough=1500))
@given(_gossip_records(), _gossip_records(), _gossip_records())
def test_join_is_commutative_associative_and_idempotent(a, b, c):
    ab = merge_bucket_change_gossip_records(a, b)
    assert ab == merge_bucket_change_gossip_records(b, a)
    assert merge_bucket_change_gossip_records(ab, c) == merge_bucket_change_gossip_records(
        a, merge_bucket_change_gossip_records(b, c)
    )
    assert (
        merge_bucket_change_gossip_records(ab, a)
        == merge_bucket_change_gossip_records(ab, b)
        == merge_bucket_change_gossip_records(ab, ab)
        == ab
    )
    assert ab.version == max(a.version, b.version)


# -- gossip records of earlier versions ------------------------------------------------------------


def test_format_2_records_are_decoded():
    stored = stored_before(b'{"n_val":5,"foo":{"bar":[1]}}', 7)
    changes = decode_changes(stored)
    assert changes.properties() == {"n_val": 5, "foo": {"bar": [1]}}
    assert changes.latest_revision == RecordRevision(7, N1)
    assert changes.with_properties({"r": 1}, N2).properties() == {
        "n_val": 5,
        "foo": {"bar": [1]},
        "r": 1,
    }


def test_properties_replaced_in_format_2_stay_removed():
    """In format 2, a reset was a later body without the properties."""
    replaced, later = stored_before(b'{"w":1}', 1), stored_before(b'{"r":1}', 3, N2)
    assert decode_changes(merge_bucket_change_gossip_records(later, replaced)).properties() == {
        "r": 1
    }


# -- bounds --------------------------------------------------------------------------------------


def test_merged_changes_converge_within_size_limit():
    large = {by: {by: "x" * (BODY_BYTES_MAX - 100)} for by in map(NodeId, "abcdefgh")}
    gossip_records = [
        encode_changes(BUCKET, empty_bucket_changes(by).with_properties(given, by))
        for by, given in large.items()
    ]
    held = list(gossip_records)
    rng = random.Random(1)
    for _ in range(200):
        one, other = rng.sample(range(len(held)), 2)
        held[one] = held[other] = merge_bucket_change_gossip_records(held[one], held[other])
    assert len(set(held)) == 1
    assert len(encode_gossip_record(held[0])) < GOSSIP_RECORD_BYTES_MAX
    assert decode_changes(held[0]).properties()


def test_change_size_is_independent_of_node_name_length():
    sizes = {
        empty_bucket_changes(by)
        .with_properties({"r": 1}, by)
        .with_properties({"w": 1}, by)
        .size_bytes
        for by in (N1, NodeId("n" * 64))
    }
    assert len(sizes) == 1


def _packed(*body):
    return GossipRecord(NAME, RecordRevision(3, N1).encode(), msgpack.packb(body))


def test_valid_change_record_is_decoded():
    assert decode_changes(_packed([0, "n1"], [3, "n1", {b'"r"': b"1"}])).properties() == {"r": 1}


@pytest.mark.parametrize(
    "record",
    [
        _packed(),
        _packed([0]),
        _packed([0, "N 1"], [3, "n1", {}]),
        _packed([-1, "n1"], [3, "n1", {b'"r"': b"1"}]),
        _packed([2**47 + 1, "n1"]),
        _packed([0, "n1"], [2, "n1", {b'"r"': b"1"}]),
        _packed([0, "n1"], [4, "n1", {b'"r"': b"1"}]),
        _packed([0, "n1"], [3, "n1", {"r": 1}]),
        _packed([0, "n1"], [3, "n1", [b'"r"']]),
        _packed([0, "n1"], [3, "n1", {b'"r"': b"NaN"}]),
        _packed([0, "n1"], [3, "n1", {b'"r"': b"1e999"}]),
        _packed([0, "n1"], [3, "n1", {b"r": b"1"}]),
        _packed([0, "n1"], [3, "n1", {b'"r"': b'1,"w":2'}]),
        _packed([0, "n1"], [3, "n1", {b'"r"': b'"' + b"x" * JOINED_BYTES_MAX + b'"'}]),
        stored_before(b'{"foo":1e999}', 3),
        stored_before(b"{" * 100_000, 3),
    ],
)
def test_invalid_change_record_is_rejected(record):
    with pytest.raises(CodecError):
        decode_changes(record).properties()


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_codec_error(body):
    try:
        decode_changes(GossipRecord(NAME, RecordRevision(3, N1).encode(), body)).properties()
    except CodecError:
        return


def test_record_name_contains_bucket_name():
    assert (
        bucket_of_gossip_record_name(encode_changes(BUCKET, empty_bucket_changes(N1)).name)
        == BUCKET
    )
