"""Operators of a simulated cluster: they change bucket properties, at two nodes at the same moment.

A property is a value that several may write, so its history is one like that of a key: each change
saw what its node showed, and replaces that. `newest` judges it, without clocks: a change that was
acknowledged stands in the end, unless a later one or one at the same time replaced it, of that very
property.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.errors import DynamoError
from tests.simulation.support.asking import BUCKET
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.swarm.cluster.history import History
from tests.simulation.swarm.cluster.last_write_wins_checks import check_newest
from tests.simulation.swarm.cluster.object_clients import CHANGING

LABELS = ("label_a", "label_b", "label_c")
"""Custom properties that the store keeps without interpreting. Their values are distinguishable."""

ALONE = WriteQuorum(n=1, w=1)
"""A change is acknowledged by one node, and can be lost with its disk (promises.md)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """What operators do.

    Attributes:
        bucket_types: whose bucket is changed.
        pause_s: mean time between two moments at which they change something.
    """

    bucket_types: Sequence[str]
    pause_s: float


class Operators:
    """They change properties now and then.

    Attributes:
        history: of all properties, as if each were a key.
    """

    def __init__(self, world: World, changes: Changes, *, copies_may_go: bool) -> None:
        self.history = History(world.loop.time, copies_may_go=copies_may_go)
        self._world = world
        self._changes = changes
        self._rng = world.rng("operators")
        self._made = 0

    async def run(self, until_s: float) -> None:
        """Change something at two nodes at once, again and again."""
        world, rng = self._world, self._rng
        while True:
            await asyncio.sleep(rng.expovariate(1.0) * self._changes.pause_s)
            if world.loop.time() >= until_s:
                return
            bucket_type = rng.choice(self._changes.bucket_types)
            serving = [name for name in world.names if world.machines[name].is_serving]
            nodes = rng.sample(serving, min(len(serving), 2))
            await asyncio.gather(*(self._change(name, bucket_type) for name in nodes))

    async def _change(self, node: NodeId, bucket_type: str) -> None:
        bucket, name = Bucket(bucket_type.encode(), BUCKET), self._rng.choice(LABELS)
        self._made += 1
        value = f"v{self._made}"
        changes: dict[str, object] = {name: value}
        if bucket_type == CHANGING:
            changes["allow_mult"] = self._rng.random() < 0.5
            changes["last_write_wins"] = self._rng.random() < 0.3
        saw = _shown(self._world, node, bucket, name)
        number = self.history.invoke(_key(bucket, name), value, saw, stamp_ms=0)
        what = f"{node} is told that {bucket_type} has {changes}"
        self._world.trace.note_readable_event(what)
        try:
            await self._world.call(node, lambda n: n.bucket_properties.change(bucket, changes))
            outcome = Outcome.ACKNOWLEDGED
        except DynamoError as error:
            outcome = Outcome.FAILED if error.definite else Outcome.UNKNOWN
        except ProcessDied:
            outcome = Outcome.UNKNOWN
        self._world.trace.note_readable_event(f"{what}: {outcome.value}")
        self.history.ended(number, outcome, ALONE)

    def broken_rules(self) -> list[Violation]:
        """What is wrong with the properties in the end, when all nodes know the same."""
        node = next(self._world.running_nodes()).view.me
        final = {
            _key(bucket, name): _shown(self._world, node, bucket, name)
            for bucket in (Bucket(kind.encode(), BUCKET) for kind in self._changes.bucket_types)
            for name in LABELS
        }
        return check_newest(
            self.history.writes, [], final, final, copies_may_go=self.history.copies_may_go
        )


def _key(bucket: Bucket, name: str) -> str:
    return f"{bucket.bucket_type.decode()} {name}"


def _shown(world: World, node: NodeId, bucket: Bucket, name: str) -> frozenset[str]:
    """The value of a property at a node; nothing as long as nobody set it."""
    properties = world.node(node).properties.properties_of(bucket)
    assert properties is not None, bucket
    value = properties.everything.get(name)
    return frozenset() if value is None else frozenset({str(value)})
