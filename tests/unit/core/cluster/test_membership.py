"""Member records: precedence between versions, and validation."""

from dataclasses import replace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.gossip_records import GossipRecord, GossipRecordRegistry
from dynamo.core.cluster.membership import (
    INCARNATION_HEARD_MAX,
    MemberRecord,
    Membership,
    MemberState,
    can_be_superseded,
    decode_member,
)
from dynamo.core.ids import Address, NodeId
from dynamo.errors import CodecError

RECORD = MemberRecord(
    node_id=NodeId("n1"),
    incarnation=3,
    state=MemberState.MEMBER,
    rpc=Address("10.0.0.1", 9098),
    http=Address("10.0.0.1", 8098),
    weight=2,
    zone="rack-a",
    tokens=(1, 5, 200),
    start=b"directory, start",
)


def test_record_encoding_round_trips() -> None:
    assert decode_member(RECORD.to_gossip_record()) == RECORD


def test_format_2_record_is_decoded() -> None:
    gossip_record = RECORD.to_gossip_record()
    without_start = gossip_record._replace(
        body=msgpack.packb(msgpack.unpackb(gossip_record.body)[:-1])
    )
    assert decode_member(without_start) == replace(RECORD, start=b"")


def test_the_later_incarnation_wins_in_any_state() -> None:
    registry = GossipRecordRegistry([RECORD.to_gossip_record()])
    assert registry.merge(
        replace(RECORD, incarnation=4, state=MemberState.LEAVING).to_gossip_record()
    )
    assert not registry.merge(RECORD.to_gossip_record())


@pytest.mark.parametrize("incarnation", [1, 3, 4])
def test_removal_wins_over_every_incarnation(incarnation: int) -> None:
    other = replace(RECORD, incarnation=incarnation).to_gossip_record()
    registry = GossipRecordRegistry([other])
    assert registry.merge(RECORD.as_removed().to_gossip_record())
    assert not registry.merge(other), "gossip must not revive a removed node"


@given(st.permutations([MemberState.JOINING, MemberState.MEMBER, MemberState.REMOVED]))
def test_records_of_same_incarnation_merge_in_any_order(
    states: list[MemberState],
) -> None:
    registry = GossipRecordRegistry(
        replace(RECORD, state=state).to_gossip_record() for state in states
    )
    gossip_record = registry.get(b"mn1")
    assert gossip_record is not None
    assert decode_member(gossip_record).state is MemberState.REMOVED


def test_member_lists_are_filtered_by_state() -> None:
    membership = Membership()
    for node, state in [
        ("a", MemberState.JOINING),
        ("b", MemberState.MEMBER),
        ("c", MemberState.LEAVING),
        ("d", MemberState.REMOVED),
    ]:
        membership.apply(replace(RECORD, node_id=NodeId(node), state=state))
    assert [record.node_id for record in membership.partition_holders()] == ["b", "c"]
    assert [record.node_id for record in membership.present_members()] == ["a", "b", "c"]
    assert [record.node_id for record in membership.all_members()] == ["a", "b", "c", "d"]


@pytest.mark.parametrize(
    "change",
    [
        {"node_id": "UPPER"},
        {"incarnation": 0},
        {"start": b"s" * 17},
        {"weight": 0},
        {"weight": 1001},
        {"tokens": (-1,)},
        {"rpc": Address("h", 70000)},
    ],
)
def test_record_with_out_of_range_field_is_rejected(change: dict[str, object]) -> None:
    with pytest.raises(CodecError):
        decode_member(replace(RECORD, **change).to_gossip_record())  # type: ignore[arg-type]


def test_record_below_incarnation_limit_can_be_superseded() -> None:
    last = replace(RECORD, incarnation=INCARNATION_HEARD_MAX - 1)
    answer = replace(RECORD, incarnation=INCARNATION_HEARD_MAX)
    assert can_be_superseded(last.to_gossip_record())
    assert not can_be_superseded(answer.to_gossip_record())
    assert can_be_superseded(answer.as_removed().to_gossip_record()), "nobody rises above a removal"
    assert decode_member(answer.to_gossip_record()) == answer


def test_record_whose_version_does_not_match_body_is_rejected() -> None:
    gossip_record = RECORD.to_gossip_record()
    with pytest.raises(CodecError):
        decode_member(gossip_record._replace(version=b"\xff" * 7))


@given(st.binary(max_size=100), st.binary(max_size=100))
def test_decode_member_rejects_arbitrary_bytes(name: bytes, body: bytes) -> None:
    with pytest.raises(CodecError):
        decode_member(GossipRecord(b"m" + name, b"v", body))
