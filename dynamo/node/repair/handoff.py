"""Hinted handoff: delivers the writes that this node stored for others (Dynamo 4.6).

Delivery starts when a node becomes reachable again, and also periodically, in case this node
restarted or missed that event. Hints are sent in the order in which they were stored, at the
pacer's rate and a limited number at a time. If the target becomes unreachable or is overloaded, the
remaining hints wait for the next round. Only a hint whose key is being read goes ahead of the
others (`awaited_hints.py`).

A hint is dropped only after its target has confirmed that the write is on disk, and only if the
hint has not changed since it was sent. A rejected hint is resent, unless the target already has its
write (the key may have been overwritten or deleted since). Each hint is read immediately before it
is sent: deleted keys are collected once no node has a hint for them, so a hint that is no longer
stored must not be sent. On a slow link it may then wait in memory (`peers/slow_links/`).

If the target was removed, or the key has moved away from it, a hint is sent to the current
primaries of the key, and dropped after all of them have confirmed. While the key is still moving
away, the hint is sent to the target and to the key's new replicas.

Hints for large collections do not include the chunks, which can take a long time to copy. A second
task delivers these hints, so that they do not delay the others.

Hints that cannot be delivered are kept until they are no longer needed (`hint_expiry.py`).
"""

import asyncio
import contextlib
import enum
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import HandoffWaitResult, StallCause
from dynamo.core.users.rates import RateLimiter
from dynamo.errors import DynamoError, Overloaded, PeerError
from dynamo.node.calls import Send, has_stored_state, in_background
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.peers.slow_links.calls import ReplyLost
from dynamo.node.repair.handoff_progress import HandoffProgress
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.pipeline import ConcurrentSteps, RepairPipeline
from dynamo.node.streaming.state_puller import UNIT_BYTES
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.storage.hints.hint_format import HintRow, first_rows_within

log = logging.getLogger(__name__)

BATCH = 64
"""Maximum number of hints in a batch. A nearby target gets one batch at a time."""

IDLE_BATCH = 256
"""Replaces `BATCH` while client load is light, so that more hints share a commit."""

BATCH_BYTES = 2**20
"""Bounds the memory of a batch, unless a single hint is larger."""

WINDOWS_PER_BATCH = 8
"""A batch fills a slow link's window this many times, because the link idles between batches."""

OVERSIZED_HINTS_AT_ONCE = 2
"""Maximum number of hints above `BATCH_BYTES` in flight, to all targets together."""

UNIT_HINTS = 8
"""This many small hints count as one unit of background work: they share a message and a commit."""

COLLECTION_HINTS_AT_ONCE = 8
"""Maximum number of large collections in flight to one target."""

LOG_PAUSE_S = 60.0
"""Minimum time between log entries for rejected hints, per target and kind of error."""

WAITERS_MAX = 100
"""Maximum number of callers that wait for hints to be delivered."""


DeliverCollectionHint = Callable[[NodeId, NodeId, bytes], Awaitable[None]]
"""Delivers the hint of a large collection.

Arguments: the node to send to, the node that the hint was stored for, and the encoded key.
"""


class DeliveryOutcome(enum.IntEnum):
    """The result of sending a hint. With several receivers, the worst (highest) result counts."""

    DELIVERED = enum.auto()
    SKIPPED = enum.auto()
    """The hint is gone, or is for a large collection."""

    UNREACHABLE = enum.auto()
    """The key has moved, and its current primaries cannot all be reached."""

    REFUSED = enum.auto()

    UNANSWERED = enum.auto()
    """No reply, or the target is overloaded. Nothing more is sent to it in this round."""


_STALL_CAUSES = {
    DeliveryOutcome.UNREACHABLE: StallCause.PRIMARIES_UNREACHABLE,
    DeliveryOutcome.REFUSED: StallCause.REJECTED,
    DeliveryOutcome.UNANSWERED: StallCause.NO_REPLY,
}


class _Deliveries:
    """The outcomes of hints that are sent together."""

    def __init__(self, count: int) -> None:
        self.outcomes = [DeliveryOutcome.UNANSWERED] * count
        self.ended = asyncio.Event()
        self._left = count

    def end(self, at: int, outcome: DeliveryOutcome) -> None:
        self.outcomes[at] = outcome
        self._left -= 1
        if not self._left:
            self.ended.set()


class Handoff(Part):
    """Delivers the hints that this node holds."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        is_serving: Callable[[], bool],
        send: Send,
        deliver_collection_hint: DeliverCollectionHint,
        pipeline: RepairPipeline,
    ) -> None:
        """Prepare the deliveries; `start_deliveries` starts them.

        Args:
            ctx: the node.
            view: the cluster.
            stores: this node's data.
            is_serving: whether this node accepts requests.
            send: sends a request to a node, batching the writes of one event loop iteration.
            deliver_collection_hint: delivers the hint of a large collection.
            pipeline: decides how many batches are in flight to a target.
        """
        self._pipeline = pipeline
        self._view = view
        self._hints = stores.hints
        self._steps = stores.hints.steps
        self._send = in_background(send)
        self._deliver_collection_hint = deliver_collection_hint
        self._pacer = ctx.pacer
        self._slow_links = ctx.slow_links
        self._tasks = ctx.tasks
        self._counters = ctx.counters
        self._serving = is_serving
        self._switches = ctx.repairs
        self._interval_s = ctx.config.handoff_interval_s
        self._replica_timeout_s = ctx.config.replica_timeout_s
        self._active_targets: set[NodeId] = set()
        self._collection_hint_targets: set[NodeId] = set()
        # For each target, the sequence number of the hint after which the next delivery resumes.
        # Without an entry it begins with the oldest hint.
        self._next: dict[NodeId, int] = {}
        self._clock_s = ctx.clock_s
        self._log_rates = RateLimiter(LOG_PAUSE_S)
        self._oversized_slots = asyncio.Semaphore(OVERSIZED_HINTS_AT_ONCE)
        self._early_collection_slots = asyncio.Semaphore(COLLECTION_HINTS_AT_ONCE)
        self.progress = HandoffProgress(ctx.clock_s, ctx.slow_links)
        self._waiters = 0
        self._wake = asyncio.Event()
        view.on_return.append(self._wake.set)

    def jobs(self) -> Mapping[str, Job]:
        return {"handoff": self.start_deliveries}

    # -- delivering hints in order (4.6) -----------------------------------------------------------

    async def start_deliveries(self) -> None:
        """Start all possible deliveries. Then wait for the interval or until a node returns."""
        self._wake.clear()
        targets = self._hints.counts_by_target() if self._switches.hinted_handoff else {}
        self.progress.forget_outdated(targets, self.can_deliver)
        for target in sorted(targets):
            self._begin(target)
        await wait_for_event(self._wake, self._interval_s)

    def can_deliver(self, target: NodeId) -> bool:
        """Whether the hints for `target` can be sent now, to it or to the nodes that replace it."""
        return self._serving() if self._view.is_removed(target) else target in self._view.reachable

    def _begin(self, target: NodeId) -> None:
        """Start delivering the hints for `target`, unless that is running or it is unreachable."""
        if self.can_deliver(target) and target not in self._active_targets:
            with contextlib.suppress(Overloaded):  # the next call of `start_deliveries` tries again
                self._tasks.spawn(self._deliver_all(target), f"hints for {target}")
                self._active_targets.add(target)

    async def _deliver_all(self, target: NodeId) -> None:
        """Send all hints for `target` in order, for as long as it responds.

        A hint that the target rejects, or that repeatedly overloads it, does not block the others:
        if nothing that was sent could be delivered, the next round begins after it. That round
        returns to the skipped hints before it sends new ones, which may never stop coming.
        """
        delivered = carried_bytes = 0
        is_answering = True
        after = began_after = self._next.pop(target, 0)
        newest = self._hints.newest_sequence

        async def deliver(rows: Sequence[HintRow]) -> None:
            nonlocal delivered, carried_bytes, is_answering
            self.progress.record_attempt(target)
            outcomes = await self._deliver_paced(rows)
            if (cause := _STALL_CAUSES.get(max(outcomes))) is not None:
                self.progress.record_failure(target, cause)
            delivered += outcomes.count(DeliveryOutcome.DELIVERED)
            if DeliveryOutcome.UNANSWERED in outcomes:
                if is_answering and DeliveryOutcome.DELIVERED not in outcomes:
                    self._next[target] = rows[-1].sequence
                is_answering = False
                return
            if max(outcomes) is DeliveryOutcome.DELIVERED:
                carried_bytes = min(sum(row.size_bytes for row in rows), BATCH_BYTES)
            tried = zip(rows, outcomes, strict=True)
            refused = [row for row, outcome in tried if outcome is DeliveryOutcome.REFUSED]
            await asyncio.gather(*map(self._drop_if_known, refused))

        def at_once(rows: Sequence[HintRow]) -> int:
            if not delivered:  # the first batch goes alone, and shows what the link carries
                return 1
            size_bytes = sum(row.size_bytes for row in rows)
            return self._pipeline.steps(target, 1, size_bytes, carried_bytes=carried_bytes)

        try:
            async with ConcurrentSteps() as batches:
                while is_answering and self._switches.hinted_handoff:
                    limit = IDLE_BATCH if self._pacer.is_load_light else BATCH
                    rows = await self._steps.run(self._hints.rows, target, after, limit)
                    if rows and not (began_after and rows[0].sequence > newest):
                        batch = first_rows_within(rows, self.batch_bytes(target))
                        after = batch[-1].sequence
                        await batches.start(deliver(batch), partial(at_once, batch))
                    elif batches:
                        await batches.finish()  # more hints may arrive meanwhile
                    elif began_after:
                        after = began_after = 0
                    else:
                        break
        finally:
            self._active_targets.discard(target)
            if delivered:
                log.info("hints delivered", extra={"target": target, "hints": delivered})

    async def _deliver_paced(self, rows: Sequence[HintRow]) -> list[DeliveryOutcome]:
        """Send a batch of hints when the pacer allows it, and await the results."""
        target = rows[0].target
        count = len(rows)
        size_bytes = sum(row.size_bytes for row in rows)
        await self._pacer.admit(min(max(count / UNIT_HINTS, size_bytes / UNIT_BYTES), count))
        # On a slow link, asking is much cheaper than sending what another node has already sent.
        if count == 1 and self._slow_links.link_to(target) and await self._drop_if_known(rows[0]):
            return [DeliveryOutcome.DELIVERED]
        async with self._slot_for(rows):
            return await self._deliver_batch(rows, awaits_drops=True)

    def batch_bytes(self, receiver: NodeId) -> int:
        """The size limit for the hints that are sent to a node together."""
        window_bytes = self._slow_links.message_bytes(receiver, BATCH_BYTES)
        return min(WINDOWS_PER_BATCH * window_bytes, BATCH_BYTES)

    def _slot_for(self, rows: Sequence[HintRow]) -> contextlib.AbstractAsyncContextManager[None]:
        """A slow link has its own limits, and would occupy a slot that other targets need."""
        is_oversized = sum(row.size_bytes for row in rows) > BATCH_BYTES
        if is_oversized and not self._slow_links.is_slow(rows[0].target):
            return self._oversized_slots
        return contextlib.nullcontext()

    async def _deliver_batch(
        self, rows: Sequence[HintRow], *, awaits_drops: bool
    ) -> list[DeliveryOutcome]:
        hints = self._hints
        fetched = {}
        for row in filter(hints.large.is_current, rows):
            fetched[row] = await hints.fetch(row.target, row.key)
        await self._steps.run(hints.require_cached, [row for row in rows if row not in fetched])
        deliveries = _Deliveries(len(rows))
        for at, row in enumerate(rows):
            if row not in fetched:
                state = hints.get(row.target, row.key)
            elif hints.large.is_current(row):
                state = fetched[row]
            else:  # it was removed meanwhile, or has changed and now comes later in the order
                state = None
            self._deliver(row, state, partial(deliveries.end, at), awaits_drop=awaits_drops)
        await deliveries.ended.wait()
        return deliveries.outcomes

    def _deliver(
        self,
        row: HintRow,
        state: bytes | None,
        end: Callable[[DeliveryOutcome], None],
        *,
        awaits_drop: bool,
    ) -> None:
        """Send a hint, and drop it after all receivers have confirmed.

        With `awaits_drop`, `end` is called only after the drop, so that drops cannot pile up on a
        slow disk.
        """
        target = row.target
        key = row.key
        receivers = self.receivers(target, key)
        if state is None or not receivers:
            end(DeliveryOutcome.SKIPPED if state is None else DeliveryOutcome.UNREACHABLE)
            return
        if root_chunk_ids_in_encoded(state):
            self._begin_collection_hints(target)
            end(DeliveryOutcome.SKIPPED)
            return

        def on_dropped(error: DynamoError | None) -> None:
            _log_failed_drop(error)
            end(DeliveryOutcome.DELIVERED)

        def drop() -> None:
            self.progress.record_delivery(target)
            if target not in receivers:
                self._counters.hints_rehomed += 1
            if awaits_drop:
                self._hints.remove_delivered(target, key, state, on_dropped)
            else:
                self._hints.remove_delivered(target, key, state, _log_failed_drop)
                end(DeliveryOutcome.DELIVERED)

        self._send_hint(ReplicaPut(key, state, ""), receivers, drop=drop, keep=end)

    def _send_hint(
        self,
        write: ReplicaPut,
        receivers: Sequence[NodeId],
        *,
        drop: Callable[[], None],
        keep: Callable[[DeliveryOutcome], None],
    ) -> None:
        """Send a hint as an ordinary write. Drop it only if every receiver has it on disk."""
        outcomes: list[DeliveryOutcome] = []

        def on_reply(node: NodeId, reply: Reply | DynamoError) -> None:
            outcomes.append(self._check_reply(node, reply))
            if len(outcomes) < len(receivers):
                return
            worst = max(outcomes)
            if worst is DeliveryOutcome.DELIVERED:
                drop()
            else:
                keep(worst)

        for node in receivers:
            self._send(node, write, self._replica_timeout_s, on_reply)

    async def _drop_if_known(self, row: HintRow) -> bool:
        """Drop a hint if all receivers already have its write. Returns whether they have."""
        target = row.target
        key = row.key
        state = await self._hints.fetch_summary(target, key)
        receivers = self.receivers(target, key)
        if state is None or not receivers:
            return False
        clock = clock_of(state)
        with contextlib.suppress(DynamoError):  # the hint is sent again later
            for node in receivers:
                await self._pacer.admit()
                if not await has_stored_state(
                    self._send, node, key, clock, self._replica_timeout_s
                ):
                    return False
            self.progress.record_delivery(target)
            self._hints.remove_delivered(target, key, state, _log_failed_drop)
            return True
        return False

    def receivers(self, target: NodeId, key: bytes) -> tuple[NodeId, ...]:
        """The nodes that must get a hint: its target, or all primaries if the target is not one.

        Empty while any of these primaries is unreachable. If the key is moving away from the
        target, its reachable new replicas get the hint too, because they may already have copied
        the target's keys.
        """
        primaries = self._view.primaries(key)
        if (target in primaries or not primaries) and not self._view.is_removed(target):
            successors = self._view.successors_of(target, key)
            return (target, *filter(self._view.reachable.__contains__, successors))
        primaries = tuple(node for node in primaries if not self._view.is_removed(node))
        return primaries if self._view.reachable.issuperset(primaries) else ()

    def _check_reply(self, node: NodeId, reply: Reply | DynamoError) -> DeliveryOutcome:
        """Classify a reply, and log it if it is a rejection that was not logged recently."""
        outcome = _outcome_of(reply)
        if outcome is DeliveryOutcome.REFUSED and not isinstance(reply, ReplyLost):
            now_s = self._clock_s()
            subject = (node, type(reply).__name__)
            if not self._log_rates.acquire_or_get_wait_s(subject, 1, now_s):
                fields = {"target": node, "reason": str(reply)[:200]}
                log.warning("hint rejected by its target", extra=fields)
        return outcome

    # -- readers and operators that wait for hints -------------------------------------------------

    async def deliver_now(self, rows: Sequence[HintRow]) -> list[DeliveryOutcome]:
        """Deliver one batch of hints that a read is waiting for, regardless of the pacer."""
        async with self._slot_for(rows):
            outcomes = await self._deliver_batch(rows, awaits_drops=False)
        for at, row in enumerate(rows):
            if outcomes[at] is DeliveryOutcome.SKIPPED:
                outcomes[at] = await self._deliver_collection_now(row)
        return outcomes

    async def wait_for_delivery(self, timeout_s: float) -> HandoffWaitResult:
        """Wait until all currently held hints are delivered, or until the timeout.

        If later writes are merged into a hint, it remains pending until the merged hint is gone.

        Raises:
            Overloaded: too many callers are already waiting.
        """
        if self._waiters >= WAITERS_MAX:
            raise Overloaded(
                f"too many requests are waiting for hint delivery (limit: {self._waiters})"
            )
        self._waiters += 1
        backlog = self._hints.track_backlog()
        waited_for = sum(backlog.left.values())
        self._wake.set()
        try:
            async with asyncio.timeout(timeout_s):
                await backlog.empty.wait()
        except TimeoutError:
            pass
        finally:
            self._hints.untrack_backlog(backlog)
            self._waiters -= 1
        left = dict(backlog.left)
        return HandoffWaitResult(
            node=self._view.me, waited_for=waited_for, held=sum(left.values()), targets=left
        )

    # -- large collections -------------------------------------------------------------------------

    def _begin_collection_hints(self, target: NodeId) -> None:
        if target not in self._collection_hint_targets:
            with contextlib.suppress(Overloaded):  # the next call of `start_deliveries` tries again
                self._tasks.spawn(
                    self._deliver_collection_hints(target), f"large collections for {target}"
                )
                self._collection_hint_targets.add(target)

    async def _deliver_collection_hints(self, target: NodeId) -> None:
        """Try once to deliver each hint of a large collection, while `target` can be reached."""
        rows = self._hints.rows_of(target)

        async def work() -> None:
            while row := await self._steps.run(next, rows, None):
                await self._pacer.admit(1 / UNIT_HINTS)
                await asyncio.sleep(0)  # the pacer may admit many at once
                if not (self._switches.hinted_handoff and self.can_deliver(target)):
                    return
                try:
                    await self._deliver_with_chunks(target, row.key, is_paced=True)
                except DynamoError as error:
                    cause = _STALL_CAUSES[self._check_reply(target, error)]
                    self.progress.record_failure(target, cause)

        try:
            await asyncio.gather(*(work() for _ in range(COLLECTION_HINTS_AT_ONCE)))
        finally:
            self._collection_hint_targets.discard(target)

    async def _deliver_collection_now(self, row: HintRow) -> DeliveryOutcome:
        try:
            async with self._early_collection_slots:
                is_delivered = await self._deliver_with_chunks(row.target, row.key, is_paced=False)
        except DynamoError as error:
            return self._check_reply(row.target, error)
        return DeliveryOutcome.DELIVERED if is_delivered else DeliveryOutcome.SKIPPED

    async def _deliver_with_chunks(self, target: NodeId, key: bytes, *, is_paced: bool) -> bool:
        """Deliver a hint if it belongs to a large collection. Returns whether it did."""
        state = await self._hints.fetch_summary(target, key)
        receivers = self.receivers(target, key)
        if state is None or not receivers or not root_chunk_ids_in_encoded(state):
            return False
        for node in receivers:
            if is_paced:
                await self._pacer.admit()
            with self.progress.copying_collection(target):
                await self._deliver_collection_hint(node, target, key)
        self.progress.record_delivery(target)
        if target not in receivers:
            self._counters.hints_rehomed += 1
        self._hints.remove_delivered(target, key, state, _log_failed_drop)
        return True


def _outcome_of(reply: Reply | DynamoError) -> DeliveryOutcome:
    if isinstance(reply, Done):
        return DeliveryOutcome.DELIVERED
    if isinstance(reply, ReplyLost):  # the target responds, so ask whether it has the write
        return DeliveryOutcome.REFUSED
    if isinstance(reply, PeerError | Overloaded):
        return DeliveryOutcome.UNANSWERED
    return DeliveryOutcome.REFUSED


def _log_failed_drop(error: DynamoError | None) -> None:
    """Log a failed drop of a delivered hint. It is delivered again, which is harmless."""
    if error is not None:
        log.error("failed to delete a delivered hint", extra={"reason": str(error)})
