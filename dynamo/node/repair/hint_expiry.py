"""Drops undelivered hints that are no longer needed (Dynamo 4.6, 4.7).

A hint may be the only copy of an acknowledged write, so neither age nor lack of space is enough
reason to drop it. When hints are too old, or exceed their quota or the free disk space, this node
checks with the other primaries of their keys, oldest hint first. A hint is dropped once all of them
confirm that they have its write on disk; anti-entropy later delivers the write to the hint's
target. Primaries that lack the write are sent it first. The hint is kept if any of them is
unreachable, or if there is no other primary.

A write that was on two machines must remain on two. There must therefore be two other primaries, or
this node must itself be a primary, since its own copy and its hint share a disk anyway. If the
other primaries are all on one machine, it must be this node's machine.

The age of a hint is measured with two clocks. Hints are timestamped with the wall clock, which can
be changed at any time, whereas the event loop's clock is monotonic. Using both ensures that
correcting a slow wall clock does not expire hints early.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from dynamo.core.encoding.codec import clock_of, decode_clock
from dynamo.core.ids import NodeId
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import Corrupted, DynamoError, Overloaded
from dynamo.node.calls import Send, call, in_background, send_state
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet
from dynamo.storage.hints.hint_format import HintRow

log = logging.getLogger(__name__)

FULLNESS_MAX: Final = 0.75
"""When the hints fill this fraction of their space, the oldest are dropped if possible.

Once the space is full, new hints are rejected.
"""

HINTS_AT_ONCE: Final = 16

PAUSE_FACTOR: Final = 20
PAUSE_S_MAX: Final = 60.0
"""After a scan for expired hints, pause for `PAUSE_FACTOR` times its duration, at most this long.

Every scan rechecks the hints that must be kept, which takes seconds for a million hints.
"""

_TIME_SLICES: Final = 100
"""`HintAgeCutoff` divides the hints' age limit into this many periods.

For each period, it records the smallest offset of the wall clock from the event loop's clock.
"""


class HintAgeCutoff:
    """Determines which hints are too old, even if the wall clock is changed.

    It tracks the smallest offset of the wall clock from the loop's clock over the last `age_s_max`.
    The start of that period plus this offset is a lower bound for the timestamp of every hint
    stored since. Hints with earlier timestamps are therefore too old.
    """

    def __init__(self, age_s_max: float) -> None:
        self._age_s_max = age_s_max
        # For each time slice: its start by the loop's clock, and the wall clock's smallest offset.
        self._parts: deque[tuple[float, float]] = deque()

    def cutoff_ms(self, now_s: float, wall_ms: int) -> int | None:
        """The wall clock time before which hints count as too old. Call it at every check.

        None until this process is `age_s_max` old: the hints on disk may have been stamped before
        the wall clock was changed.

        Args:
            now_s: the loop's clock.
            wall_ms: the wall clock.
        """
        ahead_ms = wall_ms - now_s * 1000
        parts = self._parts
        if not parts or now_s - parts[-1][0] >= self._age_s_max / _TIME_SLICES:
            parts.append((now_s, ahead_ms))
        else:
            began_s, least_ms = parts[-1]
            parts[-1] = began_s, min(least_ms, ahead_ms)
        begin_s = now_s - self._age_s_max
        if parts[0][0] > begin_s:
            return None
        while len(parts) > 1 and parts[1][0] <= begin_s:  # a slice ends where the next begins
            parts.popleft()
        return int(begin_s * 1000 + min(least_ms for _, least_ms in parts))


class HintExpiry(Part):
    """Drops this node's hints once they are no longer needed."""

    def __init__(self, ctx: NodeContext, view: ClusterView, stores: Stores, send: Send) -> None:
        """Prepare the checks; `start_expiry_scan` starts them."""
        self._view = view
        self._hints = stores.hints
        self._steps = stores.hints.steps
        self._send = in_background(send)
        self._pacer = ctx.pacer
        self._tasks = ctx.tasks
        self._clock_s = ctx.clock_s
        self._wall_ms = ctx.wall_ms
        self._switches = ctx.repairs
        self._interval_s = ctx.config.handoff_interval_s
        self._replica_timeout_s = ctx.config.replica_timeout_s
        self._age = HintAgeCutoff(ctx.config.hint_age_s_max)
        # Only one state is transferred at a time, because states may be large.
        self._transfer_lock = asyncio.Lock()
        self._is_running = False
        self._paused_until_s = 0.0

    def jobs(self) -> Mapping[str, Job]:
        return {"hint expiry": self.start_expiry_scan}

    async def start_expiry_scan(self) -> None:
        """Start a scan for hints to drop, unless one is running or ran recently. Then sleep."""
        now_s = self._clock_s()
        before_ms = self._age.cutoff_ms(now_s, self._wall_ms()) or 0
        if self._hints.hint_count and not self._is_running and now_s >= self._paused_until_s:
            with contextlib.suppress(
                Overloaded
            ):  # the next call of `start_expiry_scan` tries again
                self._tasks.spawn(self._run(before_ms), "hints that expire")
                self._is_running = True
        await asyncio.sleep(self._interval_s)

    async def _run(self, before_ms: int) -> None:
        """Check hints, the oldest first, while they are too old or there are too many."""
        began_s = self._clock_s()
        expired_before = self._hints.counts.expired
        oldest = self._hints.oldest_rows()
        try:
            while rows := await self._steps.read_items(oldest, HINTS_AT_ONCE):
                is_full = self._hints.quota.fullness > FULLNESS_MAX
                if rows[0].hinted_at_ms >= before_ms and not is_full:
                    break
                await self._expire_some(
                    [row for row in rows if self._is_due(row, before_ms, is_full=is_full)]
                )
        finally:
            now_s = self._clock_s()
            self._paused_until_s = now_s + min(PAUSE_FACTOR * (now_s - began_s), PAUSE_S_MAX)
            self._is_running = False
            if expired := self._hints.counts.expired - expired_before:
                log.info("hints expired", extra={"hints": expired})

    async def drop_while_space_is_short(self, is_needed: Callable[[], bool]) -> None:
        """Drop hints of any age while the disk needs their space.

        Writes on this and other nodes may be waiting for that space, so there is no rate limit.
        Only hints whose writes the other primaries already have are dropped; no hints are sent.
        """
        oldest = self._hints.oldest_rows()
        while is_needed() and (rows := await self._steps.read_items(oldest, 4 * HINTS_AT_ONCE)):
            # Includes hints for a reachable target, which may be too full to take them.
            await self._expire_some(rows, is_urgent=True)

    def _is_due(self, row: HintRow, before_ms: int, *, is_full: bool) -> bool:
        if row.hinted_at_ms < before_ms:
            return True
        # A hint that is being delivered frees its space anyway.
        return is_full and not (
            self._switches.hinted_handoff and row.target in self._view.reachable
        )

    async def _expire_some(self, rows: Sequence[HintRow], *, is_urgent: bool = False) -> None:
        """Drop some hints, if other nodes have their writes."""
        found = [(row, self._others(row.target, row.key)) for row in rows]
        to_check = [(row, others) for row, others in found if others]
        if not is_urgent:
            await self._pacer.admit(1 + sum(len(others) for _, others in to_check))
        await asyncio.sleep(0)  # the pacer may admit many at once, and other tasks must run too
        outcomes = await asyncio.gather(
            *(
                self._expire(row, others, sends=self._switches.hinted_handoff and not is_urgent)
                for row, others in to_check
            ),
            return_exceptions=True,
        )
        for outcome in outcomes:
            # Nodes that did not reply are asked again in a later run.
            if outcome is not None and not isinstance(outcome, DynamoError):
                raise outcome

    def _others(self, target: NodeId, key: bytes) -> tuple[NodeId, ...]:
        """The nodes that must have a hint's write before it is dropped; empty if it must stay."""
        others = tuple(node for node in self._view.primaries(key) if node != target)
        enough = len(others) > 1 or self._view.me in others
        if enough and (machines := self._view.placement.machines):
            theirs = {machines[node] for node in others}
            enough = len(theirs) > 1 or machines.get(self._view.me) in theirs
        return others if enough and self._view.reachable.issuperset(others) else ()

    async def _expire(self, row: HintRow, others: Sequence[NodeId], *, sends: bool) -> None:
        """Drop a hint after all of `others` have its write, unless the hint changes meanwhile.

        Raises:
            DynamoError: a node did not reply, or the disk cannot be read.
        """
        target = row.target
        key = row.key
        is_large = (target, key) in self._hints.large.rows
        async with self._transfer_lock if is_large else contextlib.nullcontext():
            state = await self._hints.fetch_summary(target, key)
        if state is None:
            return
        clock = clock_of(state)
        is_small = (
            len(state) < LARGE_STATE_BYTES_MIN and (target, key) not in self._hints.large.rows
        )
        del state  # it may be large, and usually only the clock is needed
        for node in others:
            # Trust equal vector clocks only for a small value. For a large one, a node reports the
            # clock without reading the record, so it would not notice that the record is damaged.
            if is_small and await self._held(node, key, version_only=True) == clock:
                continue
            async with self._transfer_lock:
                if not await self._confirms(node, row, clock, sends=sends):
                    return
        gone: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def ended(_error: DynamoError | None) -> None:  # after a failure, the hint is found again
            if not gone.done():
                gone.set_result(None)

        self._hints.expire(target, key, clock, ended)
        await gone

    async def _confirms(self, node: NodeId, row: HintRow, clock: bytes, *, sends: bool) -> bool:
        """Whether a node has a hint's write in an undamaged record.

        With `sends` the node is sent the hint to merge. Otherwise its whole copy is read.
        """
        if not sends:
            held = await self._held(node, row.key, version_only=False)
            return held != MISSING and decode_clock(clock_of(held)).covers(decode_clock(clock))
        # Read again: if the hint is gone, the key's tombstone may have been purged, and sending the
        # old state would resurrect the value.
        state = await self._hints.fetch(row.target, row.key)
        if state is None or clock_of(state) != clock:
            return False
        await send_state(self._send, node, row.key, state, self._replica_timeout_s)
        return True

    async def _held(self, node: NodeId, key: bytes, *, version_only: bool) -> bytes:
        """Read a node's own copy of a key, or only its clock; `MISSING` if absent or damaged."""
        request = ReplicaGet(key, stands_in_for="", version_only=version_only)
        try:
            return (await call(self._send, node, request, self._replica_timeout_s)).data
        except Corrupted:
            return MISSING
