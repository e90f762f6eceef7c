"""Sends the keys of one share to one region, soon after they were written.

The queue is for speed, and has only names. A state is read in the turn in which it is sent, since
no old state may be kept in memory (`node/tombstones/collector.py`). Whatever the queue loses puts
the outbox in *doubt*, until a comparison has shown that the region has it (`flushing.py`).
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from dynamo.core.regions.book import RegionId
from dynamo.errors import DynamoError, PeerLost
from dynamo.node.regions.surroundings import Surroundings
from dynamo.node.tasks import Tasks, woken
from dynamo.rpc.messages.regions import RegionPut
from dynamo.rpc.messages.replicas import KEYS_MAX

LINGER_S: Final = 0.008
"""The writes of so long share a message."""

PAGES_MAX: Final = 32
"""On their way at once: 25,000 keys a second at a round trip of 80 ms. Fewer after a timeout."""

RETRY_S: Final = 0.5

_KEY_BYTES: Final = 256
"""A longer name counts as several keys, so that the queue's memory is bounded."""


class Outbox:
    """The keys that one region may lack.

    Attributes:
        keys_max: the size of the queue.
        doubted: set while it is in doubt.
        problem: why a page has last failed.
    """

    def __init__(self, around: Surroundings, origin: bytes, region: RegionId, tasks: Tasks) -> None:
        self.keys_max = 0
        self.doubted = asyncio.Event()
        self.problem = ""
        self._around = around
        self._origin = origin
        self._region = region
        self._tasks = tasks
        self._clock_s = around.clock_s
        self._queue: OrderedDict[bytes, float] = OrderedDict()  # with the time of the oldest write
        self._load = 0
        self._flying: dict[object, float] = {}  # pages, likewise
        self._pages_max = PAGES_MAX
        self._wake = asyncio.Event()
        self._doubt_since_s = self._doubt_until_s = math.inf
        self.doubt(-math.inf, self._clock_s())  # an earlier process may have left anything

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def lag_s(self) -> float:
        """The age of the oldest write that may not have arrived; infinite if that is unknown."""
        now_s = self._clock_s()
        queued_s = next(iter(self._queue.values()), now_s)
        return now_s - min(queued_s, self._doubt_since_s, *self._flying.values())

    def note(self, key: bytes) -> None:
        """An encoded key was written on this node."""
        if key in self._queue:
            return
        if self._load >= self.keys_max:
            self.doubt(self._clock_s(), self._clock_s())
            return
        self._queue[key] = self._clock_s()
        self._load += 1 + len(key) // _KEY_BYTES
        self._wake.set()

    def doubt(self, since_s: float, until_s: float) -> None:
        """Writes that are acknowledged between these times may not be sent by the queue."""
        self._doubt_since_s = min(self._doubt_since_s, since_s)
        is_more = self.doubted.is_set()
        self._doubt_until_s = max(self._doubt_until_s, until_s) if is_more else until_s
        self.doubted.set()

    def flushed(self, at_s: float) -> None:
        """The region has all that was acknowledged before this time."""
        if at_s > self._doubt_until_s:
            self._doubt_since_s = math.inf
            self.doubted.clear()
        else:
            self._doubt_since_s = max(self._doubt_since_s, at_s)

    async def step(self) -> None:
        """Wait for keys, and send as many as may be on their way."""
        await self._wake.wait()
        await asyncio.sleep(LINGER_S)
        self._wake.clear()
        if not self._around.is_open(self._origin, self._region):
            await asyncio.sleep(RETRY_S)
            self._wake.set()
            return
        while self._queue and len(self._flying) < self._pages_max:
            page = [self._queue.popitem(last=False) for _ in range(min(len(self), KEYS_MAX))]
            self._load -= sum(1 + len(key) // _KEY_BYTES for key, _ in page)
            self._flying[name := object()] = page[0][1]
            self._tasks.spawn(self._send_queued(name, [key for key, _ in page]), "a page of keys")

    async def _send_queued(self, name: object, keys: list[bytes]) -> None:
        is_sent = False
        try:
            is_sent = await self.send(keys)
        finally:
            since_s = self._flying.pop(name)
            if not is_sent:
                self.doubt(since_s, self._clock_s())
            if self._queue:
                self._wake.set()

    @property
    def pages_max(self) -> int:
        """How many pages the link seems to take at once."""
        return self._pages_max

    async def send(self, keys: Sequence[bytes], *, is_paced: bool = False) -> bool:
        """Send what this node holds of up to `KEYS_MAX` keys. Returns whether all have arrived."""
        around, is_whole = self._around, True
        while keys:
            if around.objects.fetcher.is_needed:
                fetched = asyncio.Event()
                around.objects.prefetch(keys, around.page_bytes_max, fetched.set)
                await woken(fetched, around.stragglers_s_max)
            if not around.is_open(self._origin, self._region, keys):
                return False
            page, taken = self._read(keys)
            keys = keys[taken:]
            is_whole &= await self._put(page, is_paced) and len(page.keys) == taken
        return is_whole

    def _read(self, keys: Sequence[bytes]) -> tuple[RegionPut, int]:
        """A page of the first keys, without those that are not held; and how many it stands for."""
        page, room_bytes = RegionPut(self._origin, [], []), self._around.page_bytes_max
        for taken, key in enumerate(keys):
            try:
                state = self._around.objects.newest(key)
            except DynamoError:  # another replica has it
                continue
            if state:
                room_bytes -= len(key) + len(state)
                if room_bytes < 0 and page.keys:
                    return page, taken
                page.keys.append(key)
                page.states.append(state)
        return page, len(keys)

    async def _put(self, page: RegionPut, is_paced: bool) -> bool:
        if not page.keys:
            return True
        around, size_bytes = self._around, sum(map(len, page.states))
        contact = around.link.contact(self._region)
        contact.sending_bytes += size_bytes
        try:
            await around.link.call(self._region, page, around.stragglers_s_max)
        except DynamoError as error:
            around.counts.pages_failed += 1
            self.problem = str(error)
            if isinstance(error, PeerLost):
                self._pages_max = max(self._pages_max // 2, 1)
            return False
        finally:
            contact.sending_bytes -= size_bytes
        self._pages_max = min(self._pages_max + 1, PAGES_MAX)
        around.counts.keys_sent += len(page.keys)
        if is_paced:
            await around.pause_after(page.states)
        return True
