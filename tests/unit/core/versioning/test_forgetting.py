"""Replicas collect a deleted key one after the other, while clients continue to write it.

Uses the causal histories of `model_causality`, and adds states in which only some replicas have
dropped a tombstone. Before the first one drops it, all replicas hold the same state and no older
message is in transit; `node/tombstones/collector.py` ensures this. From then on, in any order of
drops, writes and exchanges, new values must stay until a client overwrites them, and no value from
before may return. The tombstone itself may disappear and return."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, invariant, rule

from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.versioning.siblings import EMPTY
from tests.search import sized
from tests.unit.core.versioning.model_causality import (
    NOTHING_SHOWN,
    Event,
    History,
    Message,
    Replica,
    Shown,
    World,
)

REPLICAS = 3
numbers = st.integers(0, REPLICAS - 1)


class ForgettingReplicas(RuleBasedStateMachine):
    """Clients with old, new and no contexts; replicas that drop tombstones one after the other."""

    shown: Bundle[Shown] = Bundle("shown")
    messages: Bundle[Message] = Bundle("messages")

    def __init__(self) -> None:
        super().__init__()
        self.world = World.of(REPLICAS)
        self.collectible = b""
        self.tombstones: set[Event] = set()

    def replica(self, number: int) -> Replica:
        return self.world.replicas[number]

    @rule(target=shown, number=numbers)
    def read(self, number: int) -> Shown:
        return self.world.read(self.replica(number))

    @rule(number=numbers)
    def put_without_context(self, number: int) -> None:
        self.world.put(self.replica(number), NOTHING_SHOWN)

    @rule(number=numbers, shown=shown)
    def put(self, number: int, shown: Shown) -> None:
        self.world.put(self.replica(number), shown)

    @rule(target=messages, number=numbers)
    def send(self, number: int) -> Message:
        return self.world.send(self.replica(number))

    @rule(number=numbers, message=messages)
    def deliver(self, number: int, message: Message) -> None:
        self.world.deliver(message, self.replica(number))

    @rule(number=numbers)
    def mint_elsewhere(self, number: int) -> None:
        self.world.mint_elsewhere(self.replica(number))

    @rule(number=numbers)
    def lose(self, number: int) -> None:
        self.world.lose(self.replica(number))

    @rule(target=shown, number=numbers)
    def delete_and_bring_to_all(self, number: int) -> Shown:
        """Delete the key, so that all replicas hold one tombstone and no older message exists."""
        self.bring_together()
        replica = self.replica(number)
        self.tombstones.add(self.world.put(replica, self.world.read(replica)))
        self.bring_together()
        self.world.generation += 1
        self.collectible = encode_siblings(replica.state)
        return self.world.read(replica)

    @rule(number=numbers)
    def drop(self, number: int) -> None:
        replica = self.replica(number)
        if self.collectible and encode_siblings(replica.state) == self.collectible:
            replica.state = EMPTY
            replica.history = History()

    def bring_together(self) -> None:
        first = self.world.replicas[0]
        for replica in self.world.replicas:
            self.world.deliver(self.world.send(replica), first)
        for replica in self.world.replicas:
            self.world.deliver(self.world.send(first), replica)

    @invariant()
    def all_that_was_written_lives_until_it_is_overwritten_and_nothing_else(self) -> None:
        for replica in self.world.replicas:
            live = {self.world.event_of[dot] for dot, _ in replica.state.dots()}
            assert live - self.tombstones == replica.history.events - self.tombstones

    def teardown(self) -> None:
        self.bring_together()
        self.all_that_was_written_lives_until_it_is_overwritten_and_nothing_else()


TestForgettingReplicas = ForgettingReplicas.TestCase
TestForgettingReplicas.settings = settings(
    max_examples=sized(100, thorough=1500), stateful_step_count=40, deadline=None
)
