"""Frees space on a nearly full store (`storage/free_space.py`), least valuable data first:

1. Hints whose writes all other primaries have (`node/repair/hint_expiry.py`).
2. The values of expired keys, in copies and hints. Their tombstones wait for the collector.
3. Live keys of buckets with the property `eviction`.

None of this needs free space. It is not rate-limited, because writes may wait for it.

The engine reports freed space only after a checkpoint. So keys are evicted in rounds, each of which
removes a part of the missing bytes, and then waits until the reported size has settled.

A small key's tombstone is about as large as its value, and frees nothing until it is collected.
So small keys are evicted only if collecting the existing tombstones would not free enough.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.core.chunks.heads import bytes_with_chunks
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.part import Job, Part
from dynamo.node.repair.hint_expiry import FULLNESS_MAX, HintExpiry
from dynamo.node.space.evictor import Evictor
from dynamo.node.space.victims import SMALL_BYTES, Victim, VictimSelector
from dynamo.node.stores.stores import Stores
from dynamo.node.tasks import wait_for_event

log = logging.getLogger(__name__)

CHECK_S: Final = 1.0

PAUSE_FACTOR: Final = 10
PAUSE_S_MAX: Final = 60.0
"""A list of keys to evict is reused for `PAUSE_FACTOR` times as long as it took to build.

If it frees nothing, the job sleeps for that long. Neither time exceeds `PAUSE_S_MAX`.
"""

MARGIN: Final = 1 / 8
"""Extra space to free, as a fraction of the wanted space, so that one pass serves many writes.

A pass does without it once the replicas have removed as many bytes as were missing. Scattered small
values leave gaps in disk pages, which new values can fill but which do not count as free.
"""

ROUND_SHARE: Final = 1 / 4
"""The fraction of the missing bytes that one round evicts.

Replicas run short together, and each one's evictions also free space on the others.
"""

FREED_S_MAX: Final = 5.0
"""The wait for the chunks of large collections to be freed, before more keys are evicted."""

KEYS_AT_ONCE: Final = 64
BYTES_AT_ONCE: Final = 4 * 2**20

CHOICES_MAX: Final = 3
"""Freeing space is given up after this many lists of keys to evict in a row freed nothing.

A list frees nothing if, for example, the TTLs of its keys were just extended.
"""


class SpaceReclaimer(Part):
    """Frees disk space on this node when it runs short."""

    def __init__(
        self,
        ctx: NodeContext,
        stores: Stores,
        is_serving: Callable[[], bool],
        hint_expiry: HintExpiry,
        victims: VictimSelector,
        evictor: Evictor,
    ) -> None:
        self._stores = stores
        self._space = stores.objects.space
        self._clock_s = ctx.clock_s
        self._hint_expiry = hint_expiry
        self._victims = victims
        self._evictor = evictor
        self._is_serving = is_serving
        self._victim_queue: deque[Victim] = deque()
        self._chosen_until_s = -math.inf
        self._pause_s = CHECK_S
        self._pass_left_bytes = 0

    def jobs(self) -> Mapping[str, Job]:
        return {"free space": self.free_space_and_sleep}

    async def free_space_and_sleep(self) -> None:
        """Free disk space if it is short.

        Then sleep until a write needs space or the pause ends.
        """
        space = self._space
        pause_s = CHECK_S
        space.refresh()
        if space.is_below_target or self._has_many_hints:
            try:
                is_freed = self._is_serving() and await self._free()
            except DynamoError as error:  # probably the disk
                log.warning("failed to free disk space", extra={"reason": str(error)})
                is_freed = False
            if not is_freed:
                space.give_up_freeing_space()
                pause_s = self._pause_s
        space.demand.clear()
        await wait_for_event(space.demand, pause_s)

    @property
    def _has_many_hints(self) -> bool:
        return self._stores.hints.quota.fullness > FULLNESS_MAX

    def _is_needed(self) -> bool:
        margin = MARGIN if self._pass_left_bytes > 0 else 0
        return self._space.bytes_to_free(margin) > 0

    async def _free(self) -> bool:
        """Free space until there is enough. Returns False if nothing more can be evicted."""
        if self._clock_s() >= self._chosen_until_s:
            self._victim_queue.clear()
        self._pass_left_bytes = self._space.bytes_to_free(MARGIN)
        choices = 0
        while self._is_needed() or self._has_many_hints:
            if not self._victim_queue and choices < CHOICES_MAX:
                choices += 1
                await self._choose()
            if not self._victim_queue:
                self._space.refresh()
                return not (self._space.is_below_target or self._has_many_hints)
            if await self._replace_chosen():
                choices = 0
        self._space.refresh()
        return True

    async def _choose(self) -> None:
        def is_needed() -> bool:
            self._space.refresh()
            return self._is_needed()

        began_s = self._clock_s()
        await self._hint_expiry.drop_while_space_is_short(is_needed)
        if self._is_needed() or self._has_many_hints:
            only_hints = not self._is_needed()
            evicts_small = self._evicts_small()
            chosen = await self._victims.choose(only_hints=only_hints, evicts_small=evicts_small)
            self._victim_queue.extend(chosen)
        took_s = self._clock_s() - began_s
        self._pause_s = min(max(PAUSE_FACTOR * took_s, CHECK_S), PAUSE_S_MAX)
        self._chosen_until_s = self._clock_s() + self._pause_s

    def _evicts_small(self) -> bool:
        return self._space.bytes_to_free(MARGIN) > self._stores.deleted.entry_count * SMALL_BYTES

    async def _replace_chosen(self) -> bool:
        """Evict the chosen keys while space is needed. Returns whether any space was freed."""
        is_freed = False
        await self._settle_size()
        while self._should_evict():
            is_freed |= await self._evict_round()
            await self._settle_size()
        return is_freed

    def _should_evict(self) -> bool:
        return bool(self._victim_queue) and (self._is_needed() or self._has_many_hints)

    async def _settle_size(self) -> None:
        if self._space.bytes_to_free(MARGIN):
            await self._stores.engine.settle_size()
            self._space.refresh()

    async def _evict_round(self) -> bool:
        """Evict a part of the missing bytes. Returns whether any space was freed."""
        # The lower bound keeps the last rounds from shrinking to a checkpoint for each key.
        missing_bytes = max(self._space.bytes_to_free(MARGIN), self._space.target_bytes * MARGIN)
        left_bytes = int(missing_bytes * ROUND_SHARE) + 1
        is_freed = False
        while left_bytes > 0 and self._should_evict():
            batch = await self._next_batch(left_bytes)
            left_bytes -= sum(victim.size_bytes for victim in batch)
            is_stored = await self._evictor.replace_with_tombstones(
                batch, evicts_small=self._evicts_small()
            )
            # Keys that another replica has just evicted count as progress too: all replicas choose
            # the same keys, and one may always be a moment ahead.
            if is_stored or await self._victims.is_any_evicted(batch):
                is_freed = True
                # The other replicas are probably evicting as much as this one.
                self._pass_left_bytes -= self._victims.replicated_bytes(batch)
                await self._stores.objects.chunks.unpin_and_await_deletion(
                    [victim.key for victim in batch], FREED_S_MAX
                )
                self._space.refresh()
            await asyncio.sleep(0)
        return is_freed

    async def _next_batch(self, bytes_max: int) -> list[Victim]:
        """The next keys to evict, with their sizes: as many as are needed, up to about `bytes_max`.

        Live keys are evicted only for disk space, and never because hints exceed their quota.
        """
        missing_bytes = self._space.bytes_to_free(MARGIN) if self._is_needed() else 0
        by_ms = self._victims.expiries_final_until_ms()
        left_bytes = min(missing_bytes or BYTES_AT_ONCE, BYTES_AT_ONCE, bytes_max)
        batch: list[Victim] = []
        while self._victim_queue and len(batch) < KEYS_AT_ONCE and left_bytes > 0:
            victim = self._victim_queue.popleft()
            if missing_bytes or victim.until_ms <= by_ms:
                size_bytes = victim.size_bytes or await self._stores.engine.steps.run(
                    self._size_bytes, victim.key
                )
                size_bytes = max(size_bytes, SMALL_BYTES)
                batch.append(victim._replace(size_bytes=size_bytes))
                left_bytes -= size_bytes
        return batch

    def _size_bytes(self, key: bytes) -> int:
        return bytes_with_chunks(self._stores.objects.get(key) or b"")
