"""A published record takes effect immediately. If storing it fails, the outcome is unknown."""

from typing import cast

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId
from dynamo.errors import OutcomeUnknown
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk

N1 = NodeId("n1")
BUCKET = Bucket(DEFAULT_BUCKET_TYPE, b"b")


class Pushes:
    """A fake for `Gossip` that records pushed gossip records."""

    def __init__(self) -> None:
        self.gossip_records: list[GossipRecord] = []

    async def push(self, record: GossipRecord, *, peers_max: int) -> None:
        self.gossip_records.append(record)


class Publishing:
    """A node's view, disk and gossip."""

    def __init__(self) -> None:
        self.view = ClusterView(N1, 8, PropertyRegistry({}, {}, claimant=N1))
        self.engine = MemoryEngine(SimulatedDisk())
        self.pushes = Pushes()
        self.publisher = GossipRecordPublisher(
            self.view,
            GossipRecordStore(self.engine, self.view.gossip_records),
            cast("Gossip", self.pushes),
        )

    async def publish(self, r: int) -> None:
        await self.publisher.publish(
            self.view.properties.change_gossip_record(BUCKET, {"r": r}, N1)
        )

    @property
    def r(self) -> object:
        properties = self.view.properties.properties_of(BUCKET)
        return None if properties is None else properties.r


async def test_publish_applies_record_and_pushes_it_to_peers() -> None:
    node = Publishing()
    await node.publish(1)
    assert node.r == 1
    assert len(node.pushes.gossip_records) == 1


async def test_publish_applies_record_but_raises_outcome_unknown_if_commit_fails() -> None:
    node = Publishing()
    node.engine.fail_next_commit(CommitFault.FULL)
    with pytest.raises(OutcomeUnknown) as failed:
        await node.publish(1)
    assert not failed.value.definite
    assert node.r == 1
