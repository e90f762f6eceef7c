"""A context that lists only heads replaces the same values as the full context."""

import asyncio
import base64
import random
from typing import Any, NamedTuple

import pytest

from dynamo.core.cluster.ring import Slot
from dynamo.core.encoding.codec import clock_of, encode_context, encode_siblings
from dynamo.core.ids import Actor, NodeId
from dynamo.core.versioning.siblings import (
    EMPTY,
    WHOLE_CONTEXT_ACTORS_MAX,
    Context,
    ShortContext,
    Siblings,
)
from dynamo.errors import PeerLost
from dynamo.node.requests.writes.context_expansion import ContextExpander
from dynamo.rpc.messages.replicas import CopyReply
from tests.unit.core.versioning.model_causality import (
    NOTHING_SHOWN,
    Event,
    Message,
    Replica,
    Shown,
    World,
)
from tests.unit.node.replicas import FixedStragglers

KEY = b"k"
A, B, C = (Actor(name * 8) for name in (b"a", b"b", b"c"))


def heads_of(state: Siblings) -> ShortContext:
    return ShortContext(
        {actor: counter for actor, (counter, live) in state.entries.items() if live}
    )


class Replicas:
    """The nodes that a coordinator asks. Each answers immediately, or never if it holds None."""

    def __init__(self, own: Siblings, others: list[Siblings | bytes | None]) -> None:
        self.own = own
        self.others = {NodeId(f"n{number}"): held for number, held in enumerate(others, 1)}
        self.asked: list[NodeId] = []
        self.silent: list[Any] = []

    def send(self, node, request, timeout_s, on_reply) -> None:
        assert request.version_only
        self.asked.append(node)
        held = self.others[node]
        if held is None:
            self.silent.append(lambda: on_reply(node, PeerLost("no answer")))
            return
        data = bytes(clock_of(encode_siblings(held))) if isinstance(held, Siblings) else held
        asyncio.get_running_loop().call_soon(on_reply, node, CopyReply(data))

    async def expand(self, heads: ShortContext) -> Context:
        contexts = ContextExpander(NodeId("n0"), lambda key: self.own, FixedStragglers(self.send))
        slots = [Slot(node, None) for node in (NodeId("n0"), *self.others)]
        return await contexts.expand(KEY, heads, slots, 1.0)


# -- against causal histories --------------------------------------------------------------------


class Given(NamedTuple):
    """What a client got from a read."""

    heads: ShortContext
    whole: Context
    past: frozenset[Event]


class Clients:
    """Clients that keep heads for long; replicas that get messages late, lose disks, forget."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.world = World.of(3)
        self.given: list[Given] = []
        self.messages: list[Message] = []
        self.compared = 0

    def replica(self) -> Replica:
        return self.rng.choice(self.world.replicas)

    async def read(self) -> None:
        one, two = self.replica(), self.replica()
        state = one.state.merge(two.state)
        past = one.history.merge(two.history).known
        self.given.append(Given(heads_of(state), state.version_vector(), past))

    async def put_blindly(self) -> None:
        self.world.put(self.replica(), NOTHING_SHOWN)

    async def put(self) -> None:
        if not self.given:
            return
        world, replica, given = self.world, self.replica(), self.rng.choice(self.given[-8:])
        others = [one.state for one in world.replicas if one is not replica]
        everything = replica.state.merge(others[0]).merge(others[1])
        if not everything.clock().has_seen(given.heads):
            return  # nobody knows what they have replaced
        context = await Replicas(replica.state, [*others]).expand(given.heads)
        covered = world.covered(context)
        assert given.past - world.collected <= covered
        with_heads, with_whole = (
            replica.state.write(replica.actor, b"new", seen, replica.minted)
            for seen in (context, given.whole)
        )
        assert set(with_heads.dots()) <= set(with_whole.dots())
        assert everything.merge(with_heads).dots() == everything.merge(with_whole).dots()
        self.compared += 1
        world.put(replica, Shown(context=context, past=covered - world.collected))

    async def send(self) -> None:
        self.messages.append(self.world.send(self.replica()))

    async def deliver(self) -> None:
        if self.messages:
            self.world.deliver(self.rng.choice(self.messages), self.replica())

    async def lose(self) -> None:
        self.world.lose(self.replica())

    async def collect(self) -> None:
        self.world.collect()


async def test_expanded_short_context_is_equivalent_to_full_context() -> None:
    compared = 0
    for seed in range(100):
        clients = Clients(random.Random(seed))
        steps = [clients.read, clients.put, clients.send, clients.deliver, clients.put_blindly]
        weights = [5, 5, 3, 5, 2]
        for step in clients.rng.choices(
            [*steps, clients.lose, clients.collect], [*weights, 0.3, 0.1], k=60
        ):
            await step()
            for replica in clients.world.replicas:
                clients.world.check(replica)
        compared += clients.compared
    assert compared > 500


# -- the nodes that are asked --------------------------------------------------------------------

OLD = EMPTY.write(A, b"old", {}, 0)
NEW = OLD.write(B, b"new", OLD.version_vector(), 0)
LATER = NEW.write(C, b"later", NEW.version_vector(), 0)


async def test_no_replica_is_queried_if_local_copy_covers_heads() -> None:
    replicas = Replicas(LATER, [OLD, OLD])
    assert await replicas.expand(heads_of(NEW)) == {A: 1, B: 1}
    assert not replicas.asked


async def test_context_is_expanded_from_replica_that_covers_heads() -> None:
    replicas = Replicas(OLD, [OLD, NEW])
    assert await replicas.expand(heads_of(NEW)) == {A: 1, B: 1}
    assert replicas.asked == ["n1", "n2"]


async def test_expansion_does_not_wait_for_unresponsive_replica() -> None:
    replicas = Replicas(OLD, [None, NEW])
    assert await replicas.expand(heads_of(NEW)) == {A: 1, B: 1}
    replicas.silent.pop()()  # its failure comes late, and changes nothing


@pytest.mark.parametrize("other", [EMPTY, OLD, b"no clock"])
async def test_unknown_heads_are_not_expanded(other: Siblings | bytes) -> None:
    assert await Replicas(OLD, [other]).expand(heads_of(NEW)) == {B: 1}


async def test_unknown_heads_are_not_expanded_without_replicas() -> None:
    assert await Replicas(EMPTY, []).expand(heads_of(NEW)) == {B: 1}


# -- what clients are given ----------------------------------------------------------------------


def test_short_context_is_used_only_for_long_history() -> None:
    state = EMPTY
    for number in range(WHOLE_CONTEXT_ACTORS_MAX):
        state = state.write(Actor(number.to_bytes(8)), b"v", state.version_vector(), 0)
    assert state.context() == state.version_vector()
    assert not isinstance(state.context(), ShortContext)
    state = state.write(A, b"one", state.version_vector(), 0).write(B, b"other", {}, 0)
    assert state.context() == ShortContext({A: 1, B: 1})
    assert isinstance(state.context(), ShortContext)


def test_context_of_hundred_siblings_fits_header_after_many_restarts() -> None:
    restarts = {Actor(number.to_bytes(8)): 1 for number in range(1, 20_000)}
    state = EMPTY.supersede(restarts)
    for number in range(100):
        state = state.write(Actor(b"live%04d" % number), b"v", {}, 0)
    assert len(base64.b64encode(encode_context(state.context()))) < 8000
