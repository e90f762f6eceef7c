"""A model of steps 2 to 5 of the proof in `node/tombstones/collector.py`, to test `ClockPoller`.

It shows the latest moment at which a process may still use a value that it read before the delete.
Nodes stop at times, with their clock (a suspended machine) or without it (a stopped process,
perhaps between reading the clock and acting on it).

In each round, the nodes that are asked have just read a value. Until its clock has advanced by 2 S,
a node may send the value to any other at any moment. A message is accepted until the clock of the
receiver has advanced by S and H.
"""

import asyncio
import random
from dataclasses import dataclass, field

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import NodeId
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.removal_tracker import ProcessTimestamp
from dynamo.node.tombstones.rounds import ClockPoller
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.tombstones import TombstoneClock
from tests.unit.node.contexts import node_context
from tests.unit.node.tombstone_cluster import NAMES, PARTITIONS, record

STRAGGLERS_S = 3.0
HANDSHAKE_S = 1.0
SETTLE_S = 3 * STRAGGLERS_S + HANDSHAKE_S
TICK_S = 0.25
PAUSE_TICKS = 4


@dataclass
class Reading:
    """A value read by all nodes before the end of one round.

    Attributes:
        clocks: the clocks in the round.
        begun_s: when each node read the value, by its own clock.
        sent_s: when it was last sent to each node, by that node's clock.
        accepted: the number of the action in which each node last accepted it.
    """

    clocks: dict[NodeId, ProcessTimestamp]
    begun_s: dict[NodeId, float]
    sent_s: dict[NodeId, float] = field(default_factory=dict)
    accepted: dict[NodeId, int] = field(default_factory=dict)


@dataclass
class ModelNode:
    """A node that runs and stops by turns.

    Attributes:
        clock_s: its clock now.
        seen_s: its clock when it last read it.
        done: number of its actions.
        answered: number of the action in which it last answered.
    """

    clock_s: float
    seen_s: float = 0.0
    done: int = 0
    answered: int = 0
    still_ticks: int = 0
    clock_runs: bool = True
    asked: list[OnReply] = field(default_factory=list)


class Stragglers:
    """Three nodes, and one of them asks for rounds.

    Attributes:
        settled: number of settled rounds.
        late: number of accepted values that had been read before the end of a settled round.
    """

    def __init__(self, seed: int) -> None:
        self.settled = self.late = 0
        self._rng = random.Random(seed)
        self._nodes = {name: ModelNode(self._rng.uniform(10, 1000)) for name in NAMES[:3]}
        self._readings: list[Reading] = []
        view = ClusterView(NAMES[0], PARTITIONS, PropertyRegistry({}, {}))
        for name in self._nodes:
            view.publish_member_record(record(name))
            view.reachable.add(name)
        self._members = view.members_hash
        self._clocks: dict[NodeId, ProcessTimestamp] = {}
        self._rounds = ClockPoller(
            node_context(replica_timeout_s=1.0),
            view,
            self._ask,
            is_needed=lambda: True,
            settle_s=SETTLE_S,
        )

    def _ask(self, node: NodeId, request: Request, timeout_s: float, on_reply: OnReply) -> None:
        self._nodes[node].asked.append(on_reply)

    async def run(self, rounds: int) -> None:
        """Make so many rounds, with a pause after each."""
        for _ in range(rounds):
            self._clocks = {}
            asking = asyncio.ensure_future(self._rounds.poll_clocks())
            await asyncio.sleep(0)
            while len(self._clocks) < len(self._nodes):
                self._tick()
            begun_s = {name: node.seen_s for name, node in self._nodes.items()}
            self._readings.append(Reading(self._clocks, begun_s))
            await asking
            self._count_late()
            for _ in range(PAUSE_TICKS):
                self._tick()

    def _count_late(self) -> None:
        """Count old values that were accepted after the answer to the settling round."""
        if self._rounds.settled is None:
            return
        self.settled += 1
        clocks = self._rounds.settled.clocks
        reading = next(one for one in reversed(self._readings) if one.clocks == clocks)
        self.late += sum(
            done > self._nodes[name].answered for name, done in reading.accepted.items()
        )

    def _tick(self) -> None:
        for name, node in self._nodes.items():
            if node.still_ticks:
                node.still_ticks -= 1
                node.clock_s += TICK_S * node.clock_runs
                if not node.still_ticks:
                    self._resume(name, node)
                continue
            node.clock_s += TICK_S
            node.seen_s = node.clock_s
            self._answer(name, node)
            self._straggle(name, node)
            if self._rng.random() < 0.02:
                node.still_ticks = self._rng.randrange(1, 120)
                node.clock_runs = self._rng.random() < 0.5

    def _resume(self, name: NodeId, node: ModelNode) -> None:
        """Do one thing, by the clock from before the stop."""
        if self._rng.random() < 0.5:
            self._answer(name, node)
        else:
            self._straggle(name, node)

    def _answer(self, name: NodeId, node: ModelNode) -> None:
        asked, node.asked = node.asked, []
        for on_reply in asked:
            node.done += 1
            node.answered = node.done
            self._clocks[name] = ProcessTimestamp(1, int(node.seen_s * 1000))
            on_reply(name, TombstoneClock(self._members, *self._clocks[name]))

    def _straggle(self, name: NodeId, node: ModelNode) -> None:
        """Accept what was sent to the node, and send what it may still send."""
        node.done += 1
        for reading in self._readings[-60:]:
            sent_s = reading.sent_s.get(name)
            if sent_s is not None and node.seen_s - sent_s <= STRAGGLERS_S + HANDSHAKE_S:
                reading.accepted[name] = node.done
            if node.seen_s - reading.begun_s[name] <= 2 * STRAGGLERS_S:
                for other, receiver in self._nodes.items():
                    reading.sent_s[other] = receiver.clock_s
