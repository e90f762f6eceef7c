"""What all reads and writes of a node share: the network, clocks, limits, and one timer."""

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from dynamo.core.cluster.ring import Route
from dynamo.core.datatypes.updates import RunScript
from dynamo.core.ids import NodeId
from dynamo.errors import DeadlineExceeded
from dynamo.node.calls import Send
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.ordering.modes import UpdateModes
from dynamo.node.ordering.terms import Terms
from dynamo.node.peers.epochs import Epochs
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.collections.forests import KeyForests
from dynamo.node.stats import Counters

CATCH_UP_S = 0.5
"""How long a refused request waits for the newer placement.

It is then retried with the old placement. Either it is refused again, which fetches the placement
again, or the node that refused it is gone.
"""


class TimedRequest(Protocol):
    """A request with a deadline."""

    def expire(self) -> None:
        """The deadline has passed."""


class Deadlines:
    """Tells requests that their time is up.

    Nearly all requests end long before their deadlines. So there is one timer, for the earliest
    deadline, and only requests that are still in flight when it fires get timers of their own.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._until_s: dict[TimedRequest, float] = {}
        self._timers: dict[TimedRequest, asyncio.TimerHandle] = {}
        self._earliest: asyncio.TimerHandle | None = None
        self._earliest_s = math.inf

    def add(self, request: TimedRequest, until_s: float) -> None:
        """Let a request expire at this time of the loop's clock."""
        self._until_s[request] = until_s
        if until_s < self._earliest_s:
            if self._earliest is not None:
                self._earliest.cancel()
            self._earliest_s = until_s
            self._earliest = self._loop.call_at(until_s, self._set_timers)

    def remove(self, request: TimedRequest) -> None:
        """A request has ended, in time or not."""
        if self._until_s.pop(request, None) is None:
            self._timers.pop(request).cancel()

    def _set_timers(self) -> None:
        self._earliest, self._earliest_s = None, math.inf
        for request, until_s in self._until_s.items():
            self._timers[request] = self._loop.call_at(until_s, request.expire)
        self._until_s.clear()


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The parts and settings of the node that a read or write uses.

    Attributes:
        me: the coordinator.
        send: sends a request to a node.
        stopwatch_s: an exact clock, for latencies. Deadlines are by the clock of `loop`.
        cluster_ms: the time by which values expire.
        replica_timeout_s: a node that does not answer in this time has failed.
        stragglers_s_max: how long after its start a request may send a state. Later, its values may
            have been deleted, and their tombstones collected.
        read_repair: whether reads repair primaries that are behind.
        state_bytes_max: limits a value, and each message about it.
    """

    me: NodeId
    view: ClusterView
    time: ClusterTime
    replica: Replica
    epochs: Epochs
    modes: UpdateModes
    terms: Terms
    send: Send
    chunks: ChunkCopier
    forests: KeyForests
    counters: Counters
    stopwatch_s: Callable[[], float]
    cluster_ms: Callable[[], int]
    replica_timeout_s: float
    stragglers_s_max: float
    read_repair: bool
    state_bytes_max: int
    run_script: RunScript | None = None
    loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)
    deadlines: Deadlines = field(default_factory=Deadlines)

    async def catch_up(self, refused: Route, until_s: float) -> None:
        """Wait until a request that was refused because of its epoch can be retried.

        Raises:
            DeadlineExceeded: `until_s` came first; definite.
        """
        again_s = self.loop.time() + CATCH_UP_S
        has_changed = await self.epochs.after(refused.epoch, min(again_s, until_s))
        if self.loop.time() >= until_s or (again_s >= until_s and not has_changed):
            raise DeadlineExceeded(definite=True)
