"""Sends the keys of one shared bucket to one region, soon after they were written.

The queue only speeds up delivery, and holds keys without their states. A state is read in the event
loop iteration in which it is sent, since no old state may be kept in memory
(`node/tombstones/collector.py`). If the queue loses a key, the outbox needs a *resync* until a full
comparison has ended (`sync_barriers.py`). A key that exceeds the link's congestion window, or whose
chunks the region lacks, is handed to `large_keys.py`.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Sequence
from functools import partial
from typing import Final

from dynamo.core.chunks.heads import bytes_with_chunks, root_chunk_ids_in_encoded
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import DynamoError
from dynamo.features.regions.messages.requests import RegionPut
from dynamo.features.regions.node.sending.large_keys import LargeKeySender
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.context import NodeContext
from dynamo.node.tasks import Tasks
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.replicas import KEYS_MAX

LINGER_S: Final = 0.008
"""How long writes are gathered into one message."""

PAGES_MAX: Final = 32
"""The most pages in flight. This allows 25,000 keys a second at a round trip of 80 ms."""

RETRY_S: Final = 0.5

LARGE_KEYS_MAX: Final = 8192
"""The most large keys queued at once. Anti-entropy finds the others later."""

_KEY_BYTES: Final = 256
"""A key counts towards the queue's limit once more for every this many bytes of its name.

That bounds the queue's memory even with long keys.
"""


class Outbox:
    """The queue of written keys of one shared bucket that are still to be sent to one region.

    Attributes:
        keys_max: the most keys that the queue may hold.
        needs_resync: set while the queue may have missed writes.
        problem: why a page has last failed.
        large_keys: sends the keys that are too large for a page, or whose chunks the region lacks.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        origin: bytes,
        region: RegionId,
        tasks: Tasks,
    ) -> None:
        self.keys_max = 0
        self.needs_resync = asyncio.Event()
        self.problem = ""
        self.large_keys = LargeKeySender(
            ctx,
            services,
            origin,
            region,
            tasks,
            lambda since_s: self.require_resync(since_s, self._clock_s()),
        )
        self._window = services.link.connection_state(region).window
        self._local = services.local
        self._link = services.link
        self._origin = origin
        self._region = region
        self._tasks = tasks
        self._clock_s = ctx.clock_s
        # each key with the time of its oldest unsent write
        self._queue: OrderedDict[bytes, float] = OrderedDict()
        self._load = 0
        # each page with the time of its oldest write
        self._pages_in_flight: dict[object, float] = {}
        self._wake = asyncio.Event()
        self._resync_since_s = self._resync_until_s = math.inf
        self.require_resync(-math.inf, self._clock_s())  # a restart loses the queue

    def __len__(self) -> int:
        return len(self._queue) + len(self.large_keys)

    @property
    def lag_s(self) -> float:
        """The age of the oldest write that may not have arrived; infinite if that is unknown."""
        now_s = self._clock_s()
        queued_s = next(iter(self._queue.values()), now_s)
        return now_s - min(
            queued_s,
            self._resync_since_s,
            self.large_keys.oldest_write_s,
            *self._pages_in_flight.values(),
        )

    def enqueue(self, key: bytes) -> None:
        """Queue an encoded key that was written on this node."""
        if key in self._queue:
            return
        if self._load >= self.keys_max:
            self.require_resync(self._clock_s(), self._clock_s())
            return
        self._queue[key] = self._clock_s()
        self._load += 1 + len(key) // _KEY_BYTES
        self._wake.set()

    def require_resync(self, since_s: float, until_s: float) -> None:
        """Request a full comparison: writes acknowledged between these times may not be queued."""
        self._resync_since_s = min(self._resync_since_s, since_s)
        is_more = self.needs_resync.is_set()
        self._resync_until_s = max(self._resync_until_s, until_s) if is_more else until_s
        self.needs_resync.set()

    def record_synced(self, at_s: float) -> None:
        """Note that the region has every write that was acknowledged before this time."""
        if at_s > self._resync_until_s:
            self._resync_since_s = math.inf
            self.needs_resync.clear()
        else:
            self._resync_since_s = max(self._resync_since_s, at_s)

    async def send_queued_keys(self) -> None:
        """Wait for keys, and send them until `PAGES_MAX` pages are in flight."""
        await self._wake.wait()
        await asyncio.sleep(LINGER_S)
        self._wake.clear()
        if not self._link.can_replicate_to(self._origin, self._region):
            await asyncio.sleep(RETRY_S)
            self._wake.set()
            return
        while self._queue and len(self._pages_in_flight) < PAGES_MAX:
            page = [self._queue.popitem(last=False) for _ in range(min(len(self._queue), KEYS_MAX))]
            self._load -= sum(1 + len(key) // _KEY_BYTES for key, _ in page)
            self._pages_in_flight[name := object()] = page[0][1]
            self._tasks.spawn(self._send_queued(name, [key for key, _ in page]), "a page of keys")

    async def _send_queued(self, name: object, keys: list[bytes]) -> None:
        is_sent = False
        try:
            is_sent = await self.send(
                keys, lane=TrafficLane.WRITES, since_s=self._pages_in_flight[name]
            )
        finally:
            since_s = self._pages_in_flight.pop(name)
            if not is_sent:
                self.require_resync(since_s, self._clock_s())
            if self._queue:
                self._wake.set()

    async def send(self, keys: Sequence[bytes], *, lane: TrafficLane, since_s: float) -> bool:
        """Send the local states of up to `KEYS_MAX` keys, whose oldest write was at `since_s`.

        Returns whether each key has arrived or was handed to the sender of large keys.
        """
        is_whole = True
        is_paced = lane is TrafficLane.REPAIR
        # Anti-entropy keeps finding the large keys that are already queued. Skip them unread.
        if is_paced:
            for key in filter(self.large_keys.__contains__, keys):
                self.large_keys.on_rewrite(key, since_s)
            keys = [key for key in keys if key not in self.large_keys]
        while keys:
            size_bytes = await self._local.run_step(self._local.large_read_bytes, keys[0])
            if size_bytes > self._window.size_bytes:
                if not self._link.can_replicate_to(self._origin, self._region, keys):
                    return False
                is_whole &= self._hand_over(keys[0], size_bytes, since_s, is_paced)
                keys = keys[1:]
                continue
            await self._local.prefetch(keys)
            await self._window.admit(lane, partial(self._local.fetch_if_large, keys[0]))
            states = await self._local.run_step(self._read, keys)
            if not self._link.can_replicate_to(self._origin, self._region, keys):
                return False
            page = RegionPut(self._origin, [], [])
            keys = keys[len(states) :]
            for key, state in states.items():
                if len(state) > self._window.size_bytes:
                    is_whole &= self._hand_over(key, len(state), since_s, is_paced)
                elif state:
                    if key in self.large_keys and not root_chunk_ids_in_encoded(state):
                        self.large_keys.on_shrink(key)
                    page.keys.append(key)
                    page.states.append(state)
            is_whole &= all(states.values())
            del states
            is_whole &= await self._put(page, lane, since_s)
        return is_whole

    def _read(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Read states for the leading keys until a page is full; b"" for keys not held here."""
        states: dict[bytes, bytes] = {}
        free_bytes = self._local.message_bytes_max(self._region)
        for key in keys:
            if states and self._local.needs_large_read(key):
                break
            state = self._local.state_of(key)
            free_bytes -= len(key) + len(state)
            if free_bytes < 0 and states:
                break
            states[key] = state
        return states

    def _hand_over(self, key: bytes, size_bytes: int, since_s: float, is_paced: bool) -> bool:
        if key in self.large_keys:
            self.large_keys.on_rewrite(key, since_s)
        elif len(self.large_keys) < LARGE_KEYS_MAX:
            self.large_keys.add(key, size_bytes, since_s, is_paced=is_paced)
        else:
            self.problem = "too many large keys are still in transit"
        return key in self.large_keys

    async def _put(self, page: RegionPut, lane: TrafficLane, since_s: float) -> bool:
        if not page.keys:
            await asyncio.sleep(0)  # yield after reading a large state
            return True
        is_paced = lane is TrafficLane.REPAIR
        is_whole = True
        try:
            refused = await self._local.send_states(self._region, page, lane, is_paced=is_paced)
        except DynamoError as error:
            self.problem = str(error)
            return False
        for key in refused:
            size_bytes = bytes_with_chunks(page.states[page.keys.index(key)])
            is_whole &= self._hand_over(key, size_bytes, since_s, is_paced)
        return is_whole
