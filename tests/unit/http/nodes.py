"""A real node for tests: its disk is in memory, it reaches no peers, and its wall clock stands."""

import asyncio
import random
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from dynamo.core.buckets.property_rules import DEFAULTS, TYPE_DEFAULTS
from dynamo.core.cluster.membership import MemberRecord, MemberState
from dynamo.core.cluster.token_ring import placement_of_tokens
from dynamo.core.ids import Address, NodeId
from dynamo.core.rebalancing.transitions import with_members
from dynamo.installed import FEATURES
from dynamo.node.membership import cluster_joiner
from dynamo.node.node import Node
from dynamo.node.requests.key_request import ClockRead, WriteRequest
from dynamo.settings.schema import ClusterConfig, NodeConfig, Seed
from dynamo.storage.disk.lineage import MemoryLineageStore
from dynamo.storage.level_lock import MemoryFeatureLevelLock
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk

STARTED_AT_MS = 1_795_000_000_000

PROPERTIES = {**DEFAULTS, "n_val": 1, "conflict_policy": "causal"}
"""Of buckets without a type; a node that is alone can hold one replica."""

TYPE_PROPERTIES = {**TYPE_DEFAULTS, "n_val": 1, "claimant": "n1", "conflict_policy": "siblings"}

BUCKET_TYPES = {
    "multi": {},
    "lww": {"last_write_wins": True, "allow_mult": False, "dvv_enabled": False},
    "once": {"write_once": True},
    "asleep": {"active": False},
    "strict": {"pr": "quorum", "pw": "quorum", "sloppy_quorum": False},
    "counters": {"datatype": "counter"},
    "two": {"n_val": 2},
}


class NoNetwork:
    """A `Wire` on which no peer can be reached."""

    async def dial(self, address, factory):
        raise ConnectionRefusedError

    async def listen(self, address, factory):
        return self

    def close(self):
        pass


@asynccontextmanager
async def running(*, n_val=1, joins=True, engine=None, http_port=0, wall_ms=None, **settings):
    """A node that is the only one of its cluster, and serves.

    Args:
        n_val: replicas of each key, where a bucket does not say otherwise.
        joins: False for a node that never joins: it waits for another to found the cluster.
        engine: its storage engine, for tests that inject faults.
        http_port: 0 for a free one.
        wall_ms: its clock; by default one that stands still.
        settings: of the node.
    """
    founder = Seed(NodeId("n0"), Address("n0", 1))
    defaults = {"n_val": n_val}
    node = Node(
        ClusterConfig(
            name="alone",
            partitions=8,
            bucket_types=BUCKET_TYPES,
            bucket_defaults=defaults,
            type_defaults=defaults,
        ),
        NodeConfig(
            node_id=NodeId("n1"),
            data_dir=Path("unused"),
            http_port=http_port,
            http_names=("x",),
            seeds=() if joins else (founder,),
            # Without heartbeats and gossip only the test changes what it knows of other nodes.
            heartbeat_interval_s=3600.0,
            gossip_interval_s=3600.0,
            **settings,
        ),
        engine=engine or MemoryEngine(SimulatedDisk()),
        lineage=MemoryLineageStore(),
        level_lock=MemoryFeatureLevelLock(),
        wire=NoNetwork(),
        rng=random.Random(1),
        wall_ms=wall_ms or (lambda: STARTED_AT_MS),
        features=FEATURES,
    )
    await node.start()
    try:
        if joins:
            with patch.object(cluster_joiner, "CHECK_S", 0.001):  # else most of a test's time
                await node.wait_until_joined()
        yield node
    finally:
        await node.stop()


def add_members(node, **tokens):
    """Tell a node about other members, which cannot be reached, and place partitions on them.

    Args:
        node: the running node. There are 8 partitions, and its own token is 7.
        tokens: the tokens of each other member, by name.
    """
    records = [replace(node.view.my_record, tokens=(7,))]
    for name, held in tokens.items():
        record = MemberRecord(
            node_id=NodeId(name),
            incarnation=1,
            state=MemberState.MEMBER,
            rpc=Address(name, 9098),
            http=Address(name, 8098),
            weight=1,
            zone="",
            tokens=(),
        )
        node.view.merge_gossip_record(record.to_gossip_record())
        records.append(replace(record, tokens=held))
    walked = placement_of_tokens(records, 8)
    placement = replace(with_members(node.view.placement, walked.members), replicas=walked.replicas)
    node.view.merge_gossip_record(placement.to_gossip_record())
    node.view.adopt_stored_placement(placement)


class HeldKeyRequests:
    """Runs these key requests of a node in tasks, and holds them until the test lets
    them go.

    Attributes:
        let_go: set it, and all go on.
        keys: of all that were held.
        waiting: key requests held now.
        waiting_max: most key requests held at once.
        cancelled: key requests whose client left.
    """

    def __init__(self, node, holds):
        self.let_go, self.keys = asyncio.Event(), []
        self.waiting = self.waiting_max = self.cancelled = 0
        batcher, self._holds = node.coordinator.batcher, holds
        serve, self._run, batcher._run = batcher._serve, batcher._run, self._held

        def serve_or_hold(batch):
            for key_request in filter(holds, batch):
                batcher._run_in_task(key_request)
            serve([key_request for key_request in batch if not holds(key_request)])

        batcher._serve = serve_or_hold

    async def _held(self, key_request):
        if not self._holds(key_request):
            return await self._run(key_request)
        self.keys.append(key_request.key)
        self.waiting += 1
        self.waiting_max = max(self.waiting, self.waiting_max)
        try:
            await self.let_go.wait()
            return await self._run(key_request)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        finally:
            self.waiting -= 1


class HeldReads(HeldKeyRequests):
    """Holds reads of values. Puts go on, and so does the read of clocks before an overwrite."""

    def __init__(self, node):
        super().__init__(node, lambda request: not isinstance(request, WriteRequest | ClockRead))


async def until(condition):
    """Return once `condition()` holds.

    Raises:
        TimeoutError: it does not within 10 s.
    """
    async with asyncio.timeout(10.0):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)
