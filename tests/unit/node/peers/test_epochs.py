"""How the side of a request with the older epoch receives the new placement."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.gossip_records import encode_gossip_record
from dynamo.core.cluster.placement import PlacementMember, first_placement
from dynamo.errors import PeerLost, StaleEpoch, UnknownEpoch
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers import epochs
from dynamo.node.peers.outgoing import PLACEMENT_SENDS_MAX
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.placement import LearnPlacement, PlacementReply, ReadPlacement
from dynamo.rpc.messages.replicas import ReplicaPut
from tests.unit.node.asking import ask
from tests.unit.node.replicas import N1, N2, N3, Replicas

pytestmark = pytest.mark.core

AHEAD, PASSED = UnknownEpoch(""), StaleEpoch("")
NOW, NEXT = (
    replace(first_placement({N1: PlacementMember()}, [(N1,)]), epoch=epoch).to_gossip_record()
    for epoch in (5, 6)
)
REQUEST = ReplicaPut(b"key", b"", "", 5)


class Sender(Replicas):
    def __init__(self):
        super().__init__()
        view = ClusterView(N1, 1, PropertyRegistry({}, {}, claimant=N1))
        self.epochs = epochs.EpochSynchroniser(view, SimpleNamespace(on_stored=[]), self)
        self.epochs.on_gossip_record_stored(NOW)
        self.replies = []

    def ask(self, node, *answers):
        self.epochs.send(node, REQUEST, 60.0, lambda _, reply: self.replies.append(reply))
        for answer in answers:
            self.asked.pop()[2](node, answer)
        return self


async def test_placement_is_resent_limited_number_of_times():
    assert Sender().ask(N2, AHEAD, Done(), AHEAD, Done(), Done()).replies == [Done()]
    assert Sender().ask(N2, *[AHEAD, Done()] * PLACEMENT_SENDS_MAX, AHEAD).replies == [AHEAD]


async def test_wait_for_lagging_peer_ends_at_deadline():
    sender, answered = Sender(), asyncio.get_running_loop().create_future()
    sender.epochs.send(N2, REQUEST, 0.001, lambda _, reply: answered.set_result(reply))
    sender.answer(N2, AHEAD)
    assert type(await asyncio.wait_for(answered, 5)) is UnknownEpoch
    sender.answer(N2, Done())
    assert not sender.asked


async def test_placement_is_fetched_from_peer_that_moved_ahead():
    sender = Sender().ask(N2, AHEAD, Done(), PASSED)
    assert sender.replies == [PASSED]
    assert type(sender.request_to(N2)) is ReadPlacement


async def test_placement_fetch_is_retried_until_it_succeeds():
    sender = Sender().ask(N2, PASSED).ask(N2, PASSED).ask(N3, PASSED)
    assert sender.names() == [N2, N3]
    sender.answer(N2, PeerLost("gone"))
    sender.ask(N2, PASSED, PlacementReply(encode_gossip_record(NEXT))).ask(N2, PASSED)
    assert sender.names() == [N3]


async def test_requests_waiting_for_lagging_peer_are_limited(monkeypatch):
    monkeypatch.setattr(epochs, "BEHIND_REQUESTS_MAX", 2)
    sender = Sender().ask(N2, AHEAD).ask(N2, AHEAD).ask(N2, AHEAD)
    assert [*map(type, sender.replies)] == [UnknownEpoch]
    sender.answer(N2, Done())
    assert [request for _, request, _ in sender.asked] == [REQUEST] * 2


async def test_only_latest_learn_placement_request_waits_for_disk():
    node, replies = Sender().epochs, []
    for _ in range(3):
        ask(node, LearnPlacement(encode_gossip_record(NEXT)), replies.append)
    assert [*map(type, replies)] == [UnknownEpoch] * 2
    node.on_gossip_record_stored(NEXT)
    assert replies[2:] == [Done()]
