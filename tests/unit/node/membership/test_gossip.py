"""Gossip ignores the gossip records of a removed node, but still tells it about its removal."""

from types import SimpleNamespace

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.gossip_records import encode_gossip_record
from dynamo.core.ids import NodeId
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.rpc.messages.membership import GossipDigest, GossipExchange, GossipOffer, GossipRecords
from tests.unit.node.contexts import node_context
from tests.unit.node.replicas import record

MEMBER, REMOVED = NodeId("n2"), NodeId("n3")
REMOVAL = record(REMOVED).as_removed().to_gossip_record()
NEW_GOSSIP_RECORD = record(NodeId("n4")).to_gossip_record()


@pytest.fixture
def view():
    view = ClusterView(NodeId("n1"), 8, PropertyRegistry({}, {}))
    view.merge_gossip_record(record(MEMBER).to_gossip_record())
    view.merge_gossip_record(REMOVAL)
    return view


async def reply_with_new_gossip_record(_node, request, _timeout_s, _lane):
    if isinstance(request, GossipOffer):
        return GossipDigest([NEW_GOSSIP_RECORD.name], [NEW_GOSSIP_RECORD.version])
    return GossipRecords([encode_gossip_record(NEW_GOSSIP_RECORD)])


@pytest.fixture
def gossip(view):
    return Gossip(
        node_context(), view, SimpleNamespace(call=reply_with_new_gossip_record), candidates=list
    )


@pytest.mark.parametrize(("peer", "expected"), [(MEMBER, NEW_GOSSIP_RECORD), (REMOVED, None)])
def test_pushed_gossip_record_is_merged_unless_the_peer_was_removed(gossip, view, peer, expected):
    reply = gossip.on_exchange(
        GossipExchange([encode_gossip_record(NEW_GOSSIP_RECORD)], [REMOVAL.name]), peer
    )
    assert view.gossip_records.get(NEW_GOSSIP_RECORD.name) == expected
    assert reply.gossip_records == [encode_gossip_record(REMOVAL)]


@pytest.mark.parametrize(("peer", "expected"), [(MEMBER, NEW_GOSSIP_RECORD), (REMOVED, None)])
async def test_pulled_gossip_record_is_merged_unless_the_peer_was_removed(
    gossip, view, peer, expected
):
    await gossip.exchange(peer)
    assert view.gossip_records.get(NEW_GOSSIP_RECORD.name) == expected
