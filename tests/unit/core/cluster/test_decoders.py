"""Cluster metadata from peers is validated before it is used."""

import math
from dataclasses import replace

import pytest

from dynamo.core.cluster.gossip_record_json import (
    BODY_BYTES_MAX,
    decode_gossip_record_body,
    encode_gossip_record_body,
)
from dynamo.core.cluster.gossip_records import RecordRevision, decode_revision
from dynamo.core.cluster.levels import decode_level, level_gossip_record
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.cluster.routing_table import decode_routing_table
from dynamo.errors import BadRequest, CodecError
from tests.unit.core.cluster.rings import ring_in_order


def test_record_body_size_limit_is_inclusive():
    document = {"a": "x" * (BODY_BYTES_MAX - len('{"a":""}'))}
    body = encode_gossip_record_body(document, "properties")
    assert decode_gossip_record_body(body) == document
    with pytest.raises(CodecError):
        decode_gossip_record_body(body + b" ")
    with pytest.raises(BadRequest):
        encode_gossip_record_body({"ab": document["a"]}, "properties")


def test_record_body_can_only_hold_finite_numbers():
    assert decode_gossip_record_body(encode_gossip_record_body({"a": 1.5}, "properties")) == {
        "a": 1.5
    }
    with pytest.raises(BadRequest):
        encode_gossip_record_body({"a": math.inf}, "properties")


@pytest.mark.parametrize("body", [b"", b"[]", b"\xff", b'{"a":NaN}', b'{"a":1e999}'])
def test_record_body_must_be_a_strict_json_object(body):
    with pytest.raises(CodecError):
        decode_gossip_record_body(body)


@pytest.mark.parametrize("revision", [RecordRevision(1, ""), RecordRevision(2**47 + 1, "n1")])
def test_revision_with_invalid_node_name_or_counter_is_rejected(revision):
    with pytest.raises(CodecError):
        decode_revision(revision.encode())


@pytest.mark.parametrize("change", [{"name": b"lx"}, {"version": b""}, {"version": b"\0"}])
def test_malformed_feature_level_is_rejected(change):
    with pytest.raises(CodecError):
        decode_level(level_gossip_record(2)._replace(**change))


@pytest.mark.parametrize("change", [{"replicas": []}, {"epoch": "1"}])
def test_malformed_routing_table_is_rejected(change):
    table = {"node": "n1", "epoch": 1, "replicas": [["n1"]] * 8, "moving": 0, "members": {}}
    assert list(decode_routing_table(table).replicas_of(b"key")) == ["n1"]
    with pytest.raises(CodecError):
        decode_routing_table(table | change)


@pytest.mark.parametrize("change", [{"replicas": [("n1", "n1")]}, {"changed": [9]}])
def test_inconsistent_placement_is_rejected(change):
    placement = ring_in_order(["n1", "n2"], 1).placement
    assert decode_placement(placement.to_gossip_record()).n_min == 2
    record = replace(placement, **change).to_gossip_record()
    with pytest.raises(CodecError, match="inconsistent"):
        decode_placement(record)
