"""How the side of a request that is behind learns the placement."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.facts import encode_fact
from dynamo.core.cluster.placement import PlacementMember, first_placement
from dynamo.errors import PeerLost, StaleEpoch, UnknownEpoch
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers import epochs
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.placement import LearnPlacement, PlacementReply, ReadPlacement
from dynamo.rpc.messages.replicas import ReplicaPut
from tests.unit.node.asking import ask
from tests.unit.node.replicas import N1, N2, N3, Replicas

AHEAD, PASSED = UnknownEpoch(""), StaleEpoch("")
NOW, NEXT = (
    replace(first_placement({N1: PlacementMember()}, [(N1,)]), epoch=epoch).to_fact()
    for epoch in (5, 6)
)
REQUEST = ReplicaPut(b"key", b"", "", 5)


class Sender(Replicas):
    def __init__(self):
        super().__init__()
        view = ClusterView(N1, 1, PropertyRegistry({}, {}, claimant=N1))
        self.epochs = epochs.EpochSynchroniser(view, SimpleNamespace(on_stored=[]), self)
        self.epochs.on_fact_stored(NOW)
        self.replies = []

    def ask(self, node, *answers):
        self.epochs.send(node, REQUEST, 60.0, lambda _, reply: self.replies.append(reply))
        for answer in answers:
            self.asked.pop()[2](node, answer)
        return self


async def test_a_node_that_is_still_behind_is_told_again_but_not_for_ever():
    assert Sender().ask(N2, AHEAD, Done(), AHEAD, Done(), Done()).replies == [Done()]
    assert Sender().ask(N2, *[AHEAD, Done()] * epochs.PLACEMENT_SENDS_MAX, AHEAD).replies == [AHEAD]


async def test_a_request_waits_for_a_node_to_learn_only_until_its_deadline():
    sender, answered = Sender(), asyncio.get_running_loop().create_future()
    sender.epochs.send(N2, REQUEST, 0.001, lambda _, reply: answered.set_result(reply))
    sender.answer(N2, AHEAD)
    assert type(await asyncio.wait_for(answered, 5)) is UnknownEpoch
    sender.answer(N2, Done())
    assert not sender.asked


async def test_a_node_that_overtakes_its_teacher_is_asked_for_the_placement():
    sender = Sender().ask(N2, AHEAD, Done(), PASSED)
    assert sender.replies == [PASSED]
    assert type(sender.request_to(N2)) is ReadPlacement


async def test_the_placement_is_asked_for_until_it_has_arrived():
    sender = Sender().ask(N2, PASSED).ask(N2, PASSED).ask(N3, PASSED)
    assert sender.names() == [N2, N3]
    sender.answer(N2, PeerLost("gone"))
    sender.ask(N2, PASSED, PlacementReply(encode_fact(NEXT))).ask(N2, PASSED)
    assert sender.names() == [N3]


async def test_few_requests_wait_for_a_node_to_learn(monkeypatch):
    monkeypatch.setattr(epochs, "BEHIND_REQUESTS_MAX", 2)
    sender = Sender().ask(N2, AHEAD).ask(N2, AHEAD).ask(N2, AHEAD)
    assert [*map(type, sender.replies)] == [UnknownEpoch]
    sender.answer(N2, Done())
    assert [request for _, request, _ in sender.asked] == [REQUEST] * 2


async def test_only_the_last_lesson_of_a_peer_waits_for_the_disk():
    node, replies = Sender().epochs, []
    for _ in range(3):
        ask(node, LearnPlacement(encode_fact(NEXT)), replies.append)
    assert [*map(type, replies)] == [UnknownEpoch] * 2
    node.on_fact_stored(NEXT)
    assert replies[2:] == [Done()]
