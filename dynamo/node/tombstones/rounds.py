"""Polls the clocks of all nodes, to determine when old messages can no longer take effect.

The polls do not name any keys, because the result applies to all keys. RCU calls this a grace
period: when it ends, every operation that began before it has finished on all nodes. See
`collector.py` for the proof.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from dynamo.core.ids import NodeId
from dynamo.node.calls import Send, call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.removal_tracker import ProcessTimestamp
from dynamo.rpc.messages.tombstones import TombstoneClock, TombstoneClockPoll

ROUNDS_PER_WAIT: Final = 10
"""How often all nodes' clocks are polled per waiting period (`settle_s`) of tombstone collection.

With more polls, the end of the period is noticed sooner.
"""

ROUNDS_MAX: Final = 100
"""How many past polls of all nodes' clocks are kept. They span more than one grace period."""

PEERS_PER_ROUND: Final = 32
"""The pause between clock polls grows by its base length per group of this many peers.

This bounds the message rate in a large cluster.
"""

TURNS: Final = 2
"""A waiting period is timed from the clocks in the second poll after the one that it follows.

In the first, a process that was paused may report a clock from before its pause (step 4 of the
proof in `collector.py`).
"""


class ClockPoll(NamedTuple):
    """The result of one poll of all nodes' clocks.

    Attributes:
        members: the hash of all member records, the same on all nodes.
        clocks: the time at which each node received the poll, by its own clock.
    """

    members: bytes
    clocks: Mapping[NodeId, ProcessTimestamp]


class ClockPoller(Part):
    """Polls the clocks of all nodes, to tell when the grace period for tombstones has passed.

    Attributes:
        settled: the newest poll whose grace period has passed, so that everything begun before its
            end is finished on all nodes; None if there is none.
        obstacle: why the last poll was not answered by all nodes; "" if it was.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        send: Send,
        *,
        is_needed: Callable[[], bool],
        settle_s: float,
    ) -> None:
        """Prepare the polling of clocks. `settled` is None until both waiting periods have passed.

        Args:
            ctx: the node.
            view: the cluster.
            send: sends a request to a node.
            is_needed: returns whether there are any tombstones; if not, polling is skipped.
            settle_s: each of the two waiting periods in which messages in flight expire.
        """
        self.settled: ClockPoll | None = None
        self.obstacle = ""
        self._view = view
        self._send = send
        self._is_needed = is_needed
        self._settle_ms = settle_s * 1000
        self._call_timeout_s = ctx.config.replica_timeout_s
        self._past: deque[ClockPoll] = deque(maxlen=ROUNDS_MAX)

    def jobs(self) -> Mapping[str, Job]:
        return {"rounds for tombstones": self.poll_clocks_if_needed}

    @property
    def _interval_s(self) -> float:
        stretch = 1 + len(self._view.peers()) // PEERS_PER_ROUND
        return stretch * self._settle_ms / 1000 / ROUNDS_PER_WAIT

    @property
    def grace_period_s_max(self) -> float:
        """The longest grace period before a tombstone can be collected, if all nodes answer."""
        return 2 * self._settle_ms / 1000 + (2 * TURNS + 2) * self._interval_s

    async def poll_clocks_if_needed(self) -> None:
        """Poll the clocks of all nodes if there are keys to collect, then sleep."""
        if self._is_needed():
            await self.poll_clocks()
        await asyncio.sleep(self._interval_s)

    async def poll_clocks(self) -> None:
        """Poll the clocks of all nodes once. The round counts only if all of them reply."""
        polled_nodes = [record.node_id for record in self._view.membership.present_members()]
        away = [node for node in polled_nodes if node not in self._view.reachable]
        if away:
            self.obstacle = f"{away[0]} cannot be reached"
            return
        members = self._view.members_hash
        replies = await call_all(
            self._send, dict.fromkeys(polled_nodes, TombstoneClockPoll()), self._call_timeout_s
        )
        clocks: dict[NodeId, ProcessTimestamp] = {}
        for node, reply in replies.items():
            if not isinstance(reply, TombstoneClock):
                self.obstacle = f"{node} did not reply"
                return
            if reply.members != members:
                self.obstacle = f"{node} has a different member list"
                return
            clocks[node] = ProcessTimestamp(reply.process, reply.clock_ms)
        self.obstacle = ""
        self._add(ClockPoll(members, clocks))

    def _add(self, latest: ClockPoll) -> None:
        if self._past and not _has_same_processes(self._past[-1], latest):
            self._past.clear()
        self._past.append(latest)
        middle = self._wait_before(len(self._past) - 1)
        first = None if middle is None else self._wait_before(middle)
        self.settled = None if first is None else self._past[first]

    def _wait_before(self, end: int) -> int | None:
        """The index of the newest clock poll that lies a whole waiting period before poll `end`."""
        for begin in range(end, TURNS - 1, -1):
            if self._is_apart(self._past[begin], self._past[end]):
                return begin - TURNS
        return None

    def _is_apart(self, begin: ClockPoll, end: ClockPoll) -> bool:
        """Whether every node's clock has advanced by at least `settle_s` between two polls."""
        return all(
            end.clocks[node].clock_ms - since.clock_ms >= self._settle_ms
            for node, since in begin.clocks.items()
        )


def _has_same_processes(before: ClockPoll, after: ClockPoll) -> bool:
    """Whether the same processes answered both clock polls, and knew the same members."""
    return before.members == after.members and all(
        after.clocks[node].process == since.process for node, since in before.clocks.items()
    )
