"""Rate-limits a background copy of chunks, using the pacers of its source and its receiver.

The pages actually sent are charged, not the collection's total size, because a copy skips the
chunks that the receiver already has.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from dynamo.node.context import NodeContext
from dynamo.node.streaming.copy_budget import PAGE_BYTES_MIN
from dynamo.node.streaming.state_puller import (
    PAUSE_S_MAX,
    UNIT_BYTES,
    charge_transfer_ms,
    state_cost_units,
)
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.chunks import (
    ChunksReply,
    MissingChunksReply,
    ReadChunks,
    StoreChunks,
    TransferKind,
)

PACED_PIN_S_MIN: Final = int(1.5 * PAUSE_S_MAX)
"""The minimum time for which a rate-limited copy pins its chunks: longer than any pause."""


class ChunkCopyRateLimiter:
    """Adds rate limiting to the reads and stores of one chunk copy.

    `TransferKind.NONE` disables it.
    """

    def __init__(
        self, ctx: NodeContext, pace: TransferKind, on_pulled: Callable[[int], None] | None
    ) -> None:
        """`on_pulled` gets the size of each page. It is None unless this node is the receiver."""
        self._ctx = ctx
        self._pace = pace
        self._on_pulled = on_pulled if pace else None
        self._rate_limit_lifted = asyncio.Event()
        self._pause_ms = 0
        self._is_source_pinned = False

    def lift_rate_limit(self) -> None:
        """Lift the rate limit, because a client is waiting for this copy."""
        self._pace = TransferKind.NONE
        self._rate_limit_lifted.set()

    async def read_page(
        self, source: Callable[[ReadChunks], Awaitable[ChunksReply]], request: ReadChunks
    ) -> list[bytes]:
        """Read a page of chunks from the source, and note how long `store_page` should pause."""
        if self._pace:
            burst_bytes = max(int(self._ctx.pacer.burst_units() * UNIT_BYTES), PAGE_BYTES_MIN)
            request = replace(
                request,
                bytes_max=min(request.bytes_max, burst_bytes),
                pin_s=request.pin_s and max(request.pin_s, PACED_PIN_S_MIN),
                pace=self._pace,
            )
        held = await source(request)
        self._pause_ms = held.pause_ms
        self._is_source_pinned = request.pin_s > 0
        if self._on_pulled:
            self._on_pulled(sum(map(len, held.chunks)))
            own_ms = charge_transfer_ms(self._ctx, self._pace, state_cost_units(held.chunks))
            self._pause_ms = max(self._pause_ms, own_ms)
        return held.chunks

    async def store_page(
        self, receiver: Callable[[StoreChunks], Awaitable[MissingChunksReply]], page: StoreChunks
    ) -> MissingChunksReply:
        """Store a page of chunks at the receiver, then pause for as long as the rate limit asks.

        If the pause is skipped, the next one is longer.
        """
        pause_s = min(self._pause_ms / 1000, PAUSE_S_MAX)
        self._pause_ms = 0
        missing = await receiver(
            replace(page, pin_s=max(page.pin_s, PACED_PIN_S_MIN)) if pause_s else page
        )
        # After the last page, this node pauses only if it is the receiver. As the sender it must
        # send the key's root record without delay, so it pauses before its next key instead.
        if pause_s and (self._on_pulled if missing.is_complete else self._is_source_pinned):
            await wait_for_event(self._rate_limit_lifted, pause_s)
        return missing
