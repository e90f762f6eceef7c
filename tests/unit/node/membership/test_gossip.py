"""Gossip ignores the facts of a removed node, but still tells it about its removal."""

from types import SimpleNamespace

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.facts import encode_fact
from dynamo.core.ids import NodeId
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.rpc.messages.membership import GossipDigest, GossipExchange, GossipFacts, GossipOffer
from tests.unit.node.contexts import node_context
from tests.unit.node.replicas import record

MEMBER, REMOVED = NodeId("n2"), NodeId("n3")
REMOVAL = record(REMOVED).as_removed().to_fact()
NEW_FACT = record(NodeId("n4")).to_fact()


@pytest.fixture
def view():
    view = ClusterView(NodeId("n1"), 8, PropertyRegistry({}, {}))
    view.merge_fact(record(MEMBER).to_fact())
    view.merge_fact(REMOVAL)
    return view


async def reply_with_new_fact(_node, request, _timeout_s, _lane):
    if isinstance(request, GossipOffer):
        return GossipDigest([NEW_FACT.name], [NEW_FACT.version])
    return GossipFacts([encode_fact(NEW_FACT)])


@pytest.fixture
def gossip(view):
    return Gossip(node_context(), view, SimpleNamespace(call=reply_with_new_fact), candidates=list)


@pytest.mark.parametrize(("peer", "expected"), [(MEMBER, NEW_FACT), (REMOVED, None)])
def test_pushed_fact_is_merged_unless_the_peer_was_removed(gossip, view, peer, expected):
    reply = gossip.on_exchange(GossipExchange([encode_fact(NEW_FACT)], [REMOVAL.name]), peer)
    assert view.facts.get(NEW_FACT.name) == expected
    assert reply.facts == [encode_fact(REMOVAL)]


@pytest.mark.parametrize(("peer", "expected"), [(MEMBER, NEW_FACT), (REMOVED, None)])
async def test_pulled_fact_is_merged_unless_the_peer_was_removed(gossip, view, peer, expected):
    await gossip.exchange(peer)
    assert view.facts.get(NEW_FACT.name) == expected
