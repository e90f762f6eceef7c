"""What the parts of a node share, as one value. Their constructors take it as `ctx`.

`Node` makes the context from its arguments. `assembly.py` then builds the services from the bottom
up, and adds each to the context. So a constructor finds only the services that were built before
it. A part with only a few users is not in the context, and is passed to them as an argument.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.core.datatypes.updates import RunScript
from dynamo.core.ids import NodeId
from dynamo.node.calls import Send
from dynamo.node.deadlines import Deadlines
from dynamo.node.pacing import Pacer
from dynamo.node.stats import Counters, Stats
from dynamo.node.tasks import Tasks
from dynamo.rpc.peers import Peers
from dynamo.rpc.regions.wire import RegionWire
from dynamo.rpc.wire import Wire
from dynamo.storage.engine import Engine
from dynamo.storage.level_lock import LevelLock

if TYPE_CHECKING:
    from dynamo.node.chunks.copier import ChunkCopier
    from dynamo.node.extensions.collections.forests import KeyForests
    from dynamo.node.generations.flusher import Flusher
    from dynamo.node.membership.cluster_time import ClusterTime
    from dynamo.node.membership.cluster_view import ClusterView
    from dynamo.node.membership.fact_store import FactStore
    from dynamo.node.membership.gate import MembershipGate
    from dynamo.node.membership.gossip import Gossip
    from dynamo.node.membership.publisher import Publisher
    from dynamo.node.membership.witnesses import Witnesses
    from dynamo.node.ordering.modes import UpdateModes
    from dynamo.node.ordering.terms import Terms
    from dynamo.node.peers.epochs import Epochs
    from dynamo.node.regions.link import RegionLink
    from dynamo.node.regions.local_region import LocalRegion
    from dynamo.node.replica.replica import Replica
    from dynamo.node.stores import Stores

TASKS_MAX: Final = 10_000
"""The most background tasks at a time.

It bounds the work that peers cause, mostly by forwarding.
"""


@dataclass(kw_only=True, slots=True, repr=False, eq=False)
class NodeContext:
    """The settings, clocks, disk, network and services of one node.

    The fields that come from the arguments of `Node` are documented there.

    Attributes:
        is_serving: whether the node has joined and accepts requests.
        clock_s: the loop's clock, for deadlines and ages.
        tasks: owns the background tasks.
        pacer: limits the rate of background work.
        send: sends a request to a node, also to this one.
        send_batched: the same, but the small writes of one turn of the loop share a message.
    """

    cluster: ClusterConfig
    config: NodeConfig
    engine: Engine
    level_lock: LevelLock
    wire: Wire
    region_wire: RegionWire
    frame_bytes_max: int
    rng: random.Random
    wall_ms: Callable[[], int]
    stopwatch_s: Callable[[], float]
    is_serving: Callable[[], bool]

    me: NodeId = field(init=False)
    loop: asyncio.AbstractEventLoop = field(init=False)
    clock_s: Callable[[], float] = field(init=False)
    stats: Stats = field(init=False)
    counters: Counters = field(init=False)
    tasks: Tasks = field(init=False)
    deadlines: Deadlines = field(init=False)
    pacer: Pacer = field(init=False)

    # The services, in the order in which they are built.
    send: Send = field(init=False)
    view: ClusterView = field(init=False)
    time: ClusterTime = field(init=False)
    facts: FactStore = field(init=False)
    stores: Stores = field(init=False)
    modes: UpdateModes = field(init=False)
    terms: Terms = field(init=False)
    replica: Replica = field(init=False)
    gate: MembershipGate = field(init=False)
    witnesses: Witnesses = field(init=False)
    peers: Peers = field(init=False)
    gossip: Gossip = field(init=False)
    epochs: Epochs = field(init=False)
    chunks: ChunkCopier = field(init=False)
    send_batched: Send = field(init=False)
    publisher: Publisher = field(init=False)
    forests: KeyForests = field(init=False)
    run_script: RunScript = field(init=False)
    link: RegionLink = field(init=False)
    flusher: Flusher = field(init=False)
    region: LocalRegion = field(init=False)

    def __post_init__(self) -> None:
        self.me = NodeId(self.config.node_id)
        self.loop = asyncio.get_running_loop()
        self.clock_s = self.loop.time
        self.stats = Stats(self.clock_s)
        self.counters = self.stats.counters
        self.tasks = Tasks(tasks_max=TASKS_MAX)
        self.deadlines = Deadlines()
        self.pacer = Pacer(
            self.clock_s,
            p99_s_min=self.config.foreground_p99_ms_min / 1000,
            p99_s_max=self.config.foreground_p99_ms_max / 1000,
            wall_ms=self.wall_ms,
        )

    def ms_since(self, at_s: float) -> int:
        """The time since an instant of the loop's clock."""
        return int(1000 * (self.clock_s() - at_s))
