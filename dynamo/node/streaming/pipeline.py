"""Keeps enough repair requests in flight that bandwidth limits them, and not the round trip.

Every repair has a *usual count* of concurrent steps, which fills a local network. One rule raises
that count for a distant peer, for rebuilds, rebalancing, anti-entropy and handoff alike:

    count    the usual count for each `ROUND_TRIP_UNIT_S` of the round trip, up to `STEPS_MAX`
    bytes    beyond the usual count, only as many steps as fit into `WINDOWS` congestion windows
             of the link, and into `BYTES_MAX`

A distant link is measured before it gets more steps (`transfers/measured_link.py`). Its congestion
window then decides when each message leaves, which keeps heartbeats and clients moving.
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Hashable
from contextlib import asynccontextmanager
from typing import Final, Self

from dynamo.core.ids import NodeId
from dynamo.node.context import NodeContext
from dynamo.node.transfers.measured_link import FORGOTTEN_AFTER_S

ROUND_TRIP_UNIT_S: Final = 0.01
"""The round trip for which the usual counts are enough. Below twice this, nothing is raised."""

STEPS_MAX: Final = 128
"""The most concurrent steps of one repair. It is half of the calls that a measured link accepts."""

BYTES_MAX: Final = 16 * 2**20
"""The most bytes that the steps of one repair are expected to carry together."""

WINDOWS: Final = 4
"""A step also waits for disks and for further round trips, so one window would not fill a link."""

_PAGES_PER_WINDOW: Final = 8
"""A page as large as the window would build a queue on the link, and shrink the window."""

_FIRST_BYTES: Final = 64 * 2**10
"""The expected size of a message, until one of its kind has been seen."""

_SIZE_DECAY: Final = 0.75
_FIRST_HEARTBEAT_POLLS: Final = 20
_POLL_S: Final = 0.05


class RepairPipeline:
    """Decides how many steps of a repair may be in flight to a peer."""

    def __init__(self, ctx: NodeContext, round_trip_s: Callable[[NodeId], float]) -> None:
        self._slow_links = ctx.slow_links
        self._clock_s = ctx.clock_s
        self._round_trip_s = round_trip_s
        self._measured_s: dict[NodeId, float] = {}
        self._recent_bytes: dict[tuple[NodeId, Hashable], float] = {}
        self._slot_counts = Counter[tuple[NodeId, Hashable]]()
        self._turns = defaultdict[tuple[NodeId, Hashable], asyncio.Lock](asyncio.Lock)
        self._freed = defaultdict[tuple[NodeId, Hashable], asyncio.Event](asyncio.Event)

    def is_distant(self, peer: NodeId) -> bool:
        """Whether the round trip to a peer calls for more than the usual counts."""
        return self._round_trip_s(peer) >= 2 * ROUND_TRIP_UNIT_S

    async def wait_for_round_trips(self, peers: Collection[NodeId]) -> None:
        """Wait briefly for the first round trips to peers, before a transfer distorts them."""
        for _ in range(_FIRST_HEARTBEAT_POLLS):
            if all(map(self._round_trip_s, peers)):
                return
            await asyncio.sleep(_POLL_S)

    def steps(
        self, peer: NodeId, usual: int, step_bytes: float = 0.0, *, carried_bytes: int = 0
    ) -> int:
        """How many steps that carry `step_bytes` each may be in flight; at least `usual`.

        If a step of `carried_bytes` has just arrived in time, a new measurement starts from there.
        """
        if not self.is_distant(peer):
            return usual
        self._measure(peer, carried_bytes)
        by_time = usual * int(self._round_trip_s(peer) / ROUND_TRIP_UNIT_S)
        room_bytes = WINDOWS * self._slow_links.message_bytes(peer, BYTES_MAX // WINDOWS)
        return max(min(by_time, int(room_bytes / max(step_bytes, 1)), STEPS_MAX), usual)

    def _measure(self, peer: NodeId, carried_bytes: int) -> None:
        if self._clock_s() < self._measured_s.get(peer, -math.inf) + FORGOTTEN_AFTER_S:
            return  # a link that has proved to be fast is not measured again at once
        self._measured_s[peer] = self._clock_s()
        if self._slow_links.link_to(peer) is None:
            self._slow_links.begin_measuring(peer)
            if link := self._slow_links.link_to(peer):
                link.window.size_bytes = max(link.window.size_bytes, carried_bytes // 2)

    def page_bytes(self, peer: NodeId, bytes_max: int) -> int:
        """The size for a page of states from a peer, up to `bytes_max`."""
        pages = _PAGES_PER_WINDOW if self.is_distant(peer) else 1
        return self._slow_links.message_bytes(peer, pages * bytes_max) // pages

    def expected_bytes(self, peer: NodeId, kind: Hashable) -> float:
        """The size to expect of the next message of a kind: that of the largest recent one."""
        return self._recent_bytes.get((peer, kind), _FIRST_BYTES)

    def record_size(self, peer: NodeId, kind: Hashable, size_bytes: int) -> None:
        """Record the size of a message. A larger size counts at once, a smaller one gradually."""
        decayed_bytes = _SIZE_DECAY * self.expected_bytes(peer, kind)
        self._recent_bytes[peer, kind] = max(size_bytes, decayed_bytes)

    @asynccontextmanager
    async def slot(self, peer: NodeId, kind: Hashable, usual: int) -> AsyncIterator[None]:
        """Wait in line for room for one more request, whose size is not known in advance.

        The wait is bounded, because the earlier requests have timeouts. For a nearby peer, the
        callers keep to their usual counts, and nothing waits.
        """
        name = peer, kind
        # The link may take a large reply for a small one, so these keep within a single window.
        async with self._turns[name]:
            while self.is_distant(peer) and self._slot_counts[name] >= self.steps(
                peer, usual, WINDOWS * self.expected_bytes(peer, kind)
            ):
                self._freed[name].clear()
                await self._freed[name].wait()
        self._slot_counts[name] += 1
        try:
            yield
        finally:
            self._slot_counts[name] -= 1
            self._freed[name].set()


class ConcurrentSteps:
    """Runs the steps of one repair concurrently, inside `async with`.

    The block ends when all steps have. If a step or the block raises, the other steps are
    cancelled, and the first error is raised.
    """

    def __init__(self) -> None:
        self._running: list[asyncio.Future[None]] = []
        self._ended = asyncio.Event()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_details: object) -> None:
        try:
            if error_type is None:
                await self.finish()
        finally:
            for step in self._running:
                step.cancel()
            await asyncio.gather(*self._running, return_exceptions=True)

    def __len__(self) -> int:
        return len(self._running)

    async def start(self, step: Awaitable[None], limit: Callable[[], int]) -> None:
        """Start a step, and return once fewer than `limit()` are running."""
        if not self._running and limit() == 1:
            await step
            return
        self._running.append(task := asyncio.ensure_future(step))
        task.add_done_callback(lambda _task: self._ended.set())
        await asyncio.sleep(0)  # so that an event loop iteration starts only one step
        await self._wait_until_below(limit)

    async def finish(self) -> None:
        """Wait until all steps have ended."""
        await self._wait_until_below(lambda: 1)

    async def _wait_until_below(self, limit: Callable[[], int]) -> None:
        while True:
            self._ended.clear()
            for step in [step for step in self._running if step.done()]:
                self._running.remove(step)
                step.result()
            if len(self._running) < limit():
                return
            await self._ended.wait()
