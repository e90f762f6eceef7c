"""Encoding, precedence and validation of bucket type gossip records."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.buckets.bucket_types import (
    BucketType,
    check_type_name,
    decode_type,
    encode_type,
)
from dynamo.core.buckets.property_rules import TYPE_DEFAULTS
from dynamo.core.cluster.gossip_record_json import BODY_BYTES_MAX
from dynamo.core.cluster.gossip_records import GossipRecord, GossipRecordRegistry
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, CodecError

N1, N2 = NodeId("n1"), NodeId("n2")


def made(**properties: object) -> BucketType:
    return BucketType(name=b"t", given=properties, active=False, claimant=N1)


GOOD = encode_type(made(n_val=5), N1, None)


def test_type_round_trips() -> None:
    assert decode_type(GOOD) == made(n_val=5)
    active = made(n_val=5).as_active()
    assert decode_type(encode_type(active, N2, GOOD)) == active


def test_unset_properties_use_type_defaults() -> None:
    everything = made(n_val=5).all_properties
    assert everything == {**TYPE_DEFAULTS, "n_val": 5, "active": False, "claimant": N1}
    assert made(datatype="hll").all_properties["hll_precision"] == 14
    assert made(datatype="hll", hll_precision=9).all_properties["hll_precision"] == 9


def test_last_creation_wins_until_type_is_active() -> None:
    first = encode_type(made(n_val=1), N1, None)
    anew = encode_type(made(n_val=2), N1, first)
    active = encode_type(made(n_val=1).as_active(), N1, first)
    later = first
    for _ in range(5):
        later = encode_type(made(n_val=3), N2, later)
    registry = GossipRecordRegistry([first, anew, later])
    assert registry.get(first.name) == later
    assert registry.merge(active)
    assert not registry.merge(later)


@pytest.mark.parametrize("name", [b"default", b"any", b"", b"x" * 65, b"\xff"])
def test_invalid_type_names_are_rejected(name: bytes) -> None:
    with pytest.raises(BadRequest):
        check_type_name(name)
    with pytest.raises(CodecError):
        decode_type(GOOD._replace(name=b"t" + name))


@pytest.mark.parametrize("name", [b"x", b"x" * 64, "ü/ ".encode()])
def test_unusual_type_names_are_accepted(name: bytes) -> None:
    check_type_name(name)


def test_oversized_or_non_json_properties_are_rejected() -> None:
    with pytest.raises(BadRequest):
        encode_type(made(foo="x" * BODY_BYTES_MAX), N1, None)
    with pytest.raises(BadRequest):
        encode_type(made(foo=float("inf")), N1, None)


_BODY = b'{"props":{},"active":false,"claimant":"n1"}'


@pytest.mark.parametrize(
    "record",
    [
        GOOD._replace(version=b""),
        GOOD._replace(version=b"\2" + GOOD.version[1:]),
        GOOD._replace(version=b"\1" + GOOD.version[1:]),  # the body says that it is not active
        GOOD._replace(version=GOOD.version[:7]),
        GOOD._replace(version=b"\0" + b"\xff" * 6 + b"n1"),
        GOOD._replace(body=b""),
        GOOD._replace(body=b"[]"),
        GOOD._replace(body=b"[" * 100_000),
        GOOD._replace(body=_BODY.replace(b"{}", b"[]")),
        GOOD._replace(body=_BODY.replace(b"{}", b'{"n_val":0}')),
        GOOD._replace(body=_BODY.replace(b"{}", b'{"foo":NaN}')),
        GOOD._replace(body=_BODY.replace(b"{}", b'{"last_write_wins":true}')),
        GOOD._replace(body=_BODY.replace(b"{}", b'{"consistent":true,"allow_mult":true}')),
        GOOD._replace(body=_BODY.replace(b"false", b"0")),
        GOOD._replace(body=_BODY.replace(b"n1", b"-")),
        GOOD._replace(body=_BODY + b" " * BODY_BYTES_MAX),
    ],
)
def test_malformed_type_record_is_rejected(record: GossipRecord) -> None:
    assert decode_type(GOOD._replace(body=_BODY)) == made()
    with pytest.raises(CodecError):
        decode_type(record)


@settings(max_examples=100)
@given(name=st.binary(max_size=6), version=st.binary(max_size=12), body=st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_codec_error(name: bytes, version: bytes, body: bytes) -> None:
    for record in (GossipRecord(b"t" + name, version, body), GOOD._replace(body=body)):
        try:
            decode_type(record)
        except CodecError:
            continue
