"""Compares wall clocks with the other nodes, for the time by which values expire.

`core/cluster/clocks.py` has the rule. At level 1 nothing expires, and no node is asked.
"""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from dynamo.core.cluster.clocks import ANY_OFFSET, Offset, agreed_offset
from dynamo.core.figures import Figure, Gauge
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, call
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Job, Part, answered_by
from dynamo.rpc.messages.membership import AskTime, WallClock

CHECK_S: Final = 1.0
"""Also the time limit for an answer."""

INTERVAL_S: Final = 5.0
PEERS_AT_ONCE: Final = 8
"""In a cluster of more than 40 nodes, each peer is asked less often than once per interval."""

KEPT_S: Final = 3600.0
"""How long the offset of a silent peer counts. Monotonic clocks drift by about 0.2 s meanwhile."""


class ClusterTime(Part):
    """The cluster time as this node knows it."""

    def __init__(
        self,
        view: ClusterView,
        send: Send,
        clock_s: Callable[[], float],
        wall_ms: Callable[[], int],
    ) -> None:
        self._view = view
        self._send = send
        self._clock_s = clock_s
        self._wall_ms = wall_ms
        self._offsets: dict[NodeId, Offset] = {}
        self._heard_s: dict[NodeId, float] = {}
        self._agreed = ANY_OFFSET

    def handlers(self) -> Handlers:
        return {AskTime: answered_by(lambda _: WallClock(self._wall_ms()))}

    def jobs(self) -> Mapping[str, Job]:
        return {"cluster time": self.step}

    def figures(self) -> Sequence[Figure]:
        return [
            Gauge(
                "clock_offset_seconds",
                "how far this node's wall clock is ahead of the cluster time",
                lambda: round((self._wall_ms() - self.now_ms()) / 1000, 2),
            )
        ]

    def now_ms(self) -> int:
        """The cluster time in milliseconds since 1970."""
        low_ms, high_ms = self._agreed
        clock_ms = 1000 * self._clock_s()
        return int(min(max(self._wall_ms(), clock_ms + low_ms), clock_ms + high_ms))

    async def step(self) -> None:
        """Compare clocks, and pause."""
        await self.compare()
        await asyncio.sleep(CHECK_S)

    async def compare(self) -> None:
        """Ask the peers whose offsets are oldest, if they are due."""
        view, now_s = self._view, self._clock_s()
        if view.level < 2:
            return
        age_s = {node: now_s - self._heard_s.get(node, -math.inf) for node in sorted(view.peers())}
        self._offsets = {
            node: offset
            for node, offset in self._offsets.items()
            if age_s.get(node, math.inf) < KEPT_S
        }
        due = [node for node in age_s if node in view.reachable and age_s[node] >= INTERVAL_S]
        due.sort(key=age_s.__getitem__, reverse=True)
        await asyncio.gather(*map(self._ask, due[:PEERS_AT_ONCE]))
        self._agreed = agreed_offset(self._offsets.values())

    async def _ask(self, node: NodeId) -> None:
        sent_s = self._clock_s()
        try:
            clock = await call(self._send, node, AskTime(), CHECK_S)
        except DynamoError:
            return
        self._heard_s[node] = came_s = self._clock_s()
        # One more millisecond on each side, since all clocks count whole ones.
        self._offsets[node] = Offset(
            clock.wall_ms - 1000 * came_s - 1, clock.wall_ms - 1000 * sent_s + 1
        )
