"""What all parts of a node share: settings, clocks, randomness, tasks and counters.

Constructors take it as `ctx`. It gives no access to stored data or to other nodes: a part gets
every service that it uses as a further argument.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.node.deadlines import Deadlines
from dynamo.node.freezes import FreezeFence
from dynamo.node.pacing import Pacer
from dynamo.node.stats import Counters, Stats
from dynamo.node.tasks import Tasks
from dynamo.node.transfers.slow_links import SlowLinks
from dynamo.node.transfers.staging import StagingArea
from dynamo.node.work_budget import WorkBudget
from dynamo.settings.repair_switches import RepairSwitches
from dynamo.settings.schema import ClusterConfig, NodeConfig

TASKS_MAX: Final = 10_000
"""The most background tasks at a time.

It bounds the work that peers can cause on this node, mostly by forwarding requests.
"""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False, eq=False)
class NodeContext:
    """The settings, clocks, randomness, tasks and counters of one node.

    The fields that come from the arguments of `Node` are documented there.

    Attributes:
        clock_s: the loop's clock, for deadlines and ages.
        tasks: owns the background tasks.
        pacer: limits the rate of background work.
        slow_links: limits the size of repair traffic on slow links.
        work_budget: limits the long computations of each event loop iteration.
    """

    me: NodeId
    cluster: ClusterConfig
    config: NodeConfig
    repairs: RepairSwitches
    frame_bytes_max: int

    clock_s: Callable[[], float]
    wall_ms: Callable[[], int]
    stopwatch_s: Callable[[], float]
    rng: random.Random

    loop: asyncio.AbstractEventLoop
    tasks: Tasks
    deadlines: Deadlines
    freezes: FreezeFence
    pacer: Pacer
    slow_links: SlowLinks
    work_budget: WorkBudget

    stats: Stats
    counters: Counters

    def ms_since(self, at_s: float) -> int:
        """The milliseconds since the instant `at_s` of the event loop's clock."""
        return int(1000 * (self.clock_s() - at_s))


def new_context(
    cluster: ClusterConfig,
    config: NodeConfig,
    *,
    repairs: RepairSwitches,
    frame_bytes_max: int,
    rng: random.Random,
    wall_ms: Callable[[], int],
    stopwatch_s: Callable[[], float] | None,
) -> NodeContext:
    """Create the context of a node, bound to the running event loop."""
    loop = asyncio.get_running_loop()
    stats = Stats(loop.time)
    return NodeContext(
        me=NodeId(config.node_id),
        cluster=cluster,
        config=config,
        repairs=repairs,
        frame_bytes_max=frame_bytes_max,
        clock_s=loop.time,
        wall_ms=wall_ms,
        stopwatch_s=stopwatch_s or loop.time,
        rng=rng,
        loop=loop,
        tasks=Tasks(tasks_max=TASKS_MAX),
        deadlines=Deadlines(),
        freezes=FreezeFence(),
        pacer=Pacer(
            loop.time,
            p99_s_min=config.foreground_p99_ms_min / 1000,
            p99_s_max=config.foreground_p99_ms_max / 1000,
            wall_ms=wall_ms,
        ),
        slow_links=SlowLinks(StagingArea(loop, stalled_after_s=cluster.stragglers_s_max)),
        work_budget=WorkBudget(loop, is_fair=config.fair_admission),
        stats=stats,
        counters=stats.counters,
    )
