"""Limits for gossip records, and the hash of the members."""

import pytest

from dynamo.core.buckets.property_registry import REGISTRY_BYTES_MAX, PropertyRegistry
from dynamo.core.cluster.gossip_record_budget import BYTES_MAX, RECORDS_MAX
from dynamo.core.cluster.gossip_records import GOSSIP_RECORD_BYTES_MAX, GossipRecord
from dynamo.core.cluster.membership import MemberState
from dynamo.core.ids import Bucket, NodeId
from dynamo.errors import Overloaded
from dynamo.node.membership.cluster_view import ClusterView
from tests.unit.node import replicas

N1 = NodeId("n1")


def view() -> ClusterView:
    return ClusterView(N1, 32, PropertyRegistry({}, {}))


def record(number: int) -> GossipRecord:
    return replicas.record(NodeId(f"n{number}"), MemberState.JOINING).to_gossip_record()


def later(number: int, body: bytes = b"") -> GossipRecord:
    """A gossip record of an unknown kind, as from a later version."""
    return GossipRecord(b"?%d" % number, b"1", body)


def fill(known: ClusterView) -> int:
    """Merge large gossip records until the limit is reached. Returns their number."""
    body = bytes(GOSSIP_RECORD_BYTES_MAX - 100)
    for number in range(BYTES_MAX // len(body) + 1):
        try:
            known.merge_gossip_record(later(number, body))
        except Overloaded:
            return number
    raise AssertionError("there is no bound")


def test_gossip_record_size_limit_is_well_above_client_limit() -> None:
    known = view()
    count = fill(known)
    assert 3 * REGISTRY_BYTES_MAX < known.gossip_records.size_bytes <= BYTES_MAX
    assert len(known.gossip_records) == count
    # A gossip record that is already known, or no larger than before, needs no extra space.
    assert not known.merge_gossip_record(later(0))
    assert known.merge_gossip_record(later(0)._replace(version=b"2"))


def test_number_of_gossip_records_is_limited() -> None:
    known = view()
    for number in range(RECORDS_MAX):
        known.merge_gossip_record(later(number))
    with pytest.raises(Overloaded):
        known.merge_gossip_record(later(RECORDS_MAX))
    assert known.merge_gossip_record(later(0)._replace(version=b"2"))
    assert known.merge_gossip_record(record(2))
    # The bound applies neither to other kinds of record, nor to the node's own disk.
    assert known.merge_gossip_record(
        known.properties.change_gossip_record(Bucket(b"default", b"b"), {"r": 1}, N1)
    )
    assert known.merge_gossip_record(later(RECORDS_MAX), is_stored=True)


@pytest.mark.parametrize("name", [b"", b"bucket"])
def test_only_n_val_changes_are_reported_to_the_hash_trees(name):
    known, calls = view(), []
    known.on_n_val_change.append(lambda: calls.append(None))
    for changes, expected in [({"r": 1}, 0), ({"n_val": 2}, 1), ({"w": 1}, 1)]:
        known.merge_gossip_record(
            known.properties.change_gossip_record(Bucket(b"default", name), changes, N1)
        )
        assert len(calls) == expected


def test_space_is_reserved_for_member_records() -> None:
    known = view()
    fill(known)
    for number in range(2, 20):
        assert known.merge_gossip_record(record(number))
    assert len(known.peers()) == 18


def test_members_hash_depends_only_on_member_records() -> None:
    one, other = view(), view()
    for number in range(3):
        one.merge_gossip_record(record(number))
        other.merge_gossip_record(record(2 - number))
    other.merge_gossip_record(later(0))
    assert one.members_hash == other.members_hash
    member = one.membership.get(NodeId("n2"))
    assert member is not None
    one.publish_member_record(member.as_removed())
    assert one.members_hash != other.members_hash
