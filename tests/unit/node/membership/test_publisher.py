"""A published fact takes effect immediately. If storing it fails, the outcome is unknown."""

from typing import cast

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.facts import Fact
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId
from dynamo.errors import OutcomeUnknown
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_store import FactStore
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.publisher import FactPublisher
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk

N1 = NodeId("n1")
BUCKET = Bucket(DEFAULT_BUCKET_TYPE, b"b")


class Pushes:
    """A fake for `Gossip` that records pushed facts."""

    def __init__(self) -> None:
        self.facts: list[Fact] = []

    async def push(self, fact: Fact, *, peers_max: int) -> None:
        self.facts.append(fact)


class Publishing:
    """A node's view, disk and gossip."""

    def __init__(self) -> None:
        self.view = ClusterView(N1, 8, PropertyRegistry({}, {}, claimant=N1))
        self.engine = MemoryEngine(SimulatedDisk())
        self.pushes = Pushes()
        self.publisher = FactPublisher(
            self.view, FactStore(self.engine, self.view.facts), cast("Gossip", self.pushes)
        )

    async def publish(self, r: int) -> None:
        await self.publisher.publish(self.view.properties.change_fact(BUCKET, {"r": r}, N1))

    @property
    def r(self) -> object:
        properties = self.view.properties.properties_of(BUCKET)
        return None if properties is None else properties.r


async def test_publish_applies_record_and_pushes_it_to_peers() -> None:
    node = Publishing()
    await node.publish(1)
    assert node.r == 1
    assert len(node.pushes.facts) == 1


async def test_publish_applies_record_but_raises_outcome_unknown_if_commit_fails() -> None:
    node = Publishing()
    node.engine.fail_next_commit(CommitFault.FULL)
    with pytest.raises(OutcomeUnknown) as failed:
        await node.publish(1)
    assert not failed.value.definite
    assert node.r == 1
