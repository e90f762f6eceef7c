"""Finishes or aborts the transactions that their drivers have left unfinished (rule 7).

A lock is resolved when it holds up an update, an eviction or the collection of a tombstone. A
sweeper also applies and empties each commit record that has been in its slot for a while. So
listings converge without any reader.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import compress, filterfalse
from typing import Final

from dynamo.core.buckets.property_settings import SLOTS_PREFIXES, slots_bucket
from dynamo.core.datatypes.locks import release_for, slot_in, visible_lock
from dynamo.core.datatypes.operations import Lock, Operation, ReleaseLock, SlotState, SwapSlot
from dynamo.core.encoding.codec import LOCK_START, decode_siblings
from dynamo.core.ids import Key, NodeId, decode_key
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.errors import DynamoError, NotReady, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.stores.stores import Stores
from dynamo.node.transactions.liveness import PATIENCE_S_MIN, ActiveAttempts
from dynamo.node.transactions.requests import StepRunner
from dynamo.node.transactions.slots import SlotPool
from dynamo.storage.records import PARTITION_BYTES, partition_prefix, prefix_range_end
from dynamo.storage.tables import Table

SWEEP_PAUSE_S: Final = 5.0
"""The pause between sweeps. A record is finished by the second sweep that finds it."""

RESOLVE_S_MAX: Final = 4.0
UNLOCK_S_MAX: Final = 20.0  # it rewrites the value, which may be large
RESOLVING_MAX: Final = 256

BLOCKED_S: Final = 3 * SWEEP_PAUSE_S
"""How long a transaction is reported as blocked after the last failure to resolve it."""

LAGGING_MS_MAX: Final = 1000
"""How long a lagging driver may hold a lock that another request needs."""

LOST_RECORD_MS: Final = 600_000
"""How long a lock stays while its record is lost, in case the disks with that record return."""

_SLOTS_PER_PARTITION_MAX: Final = 2**16


class LockResolver(Part):
    """Resolves overdue locks, and sweeps the slots that this node coordinates."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        steps: StepRunner,
        slots: SlotPool,
        liveness: ActiveAttempts,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._time = time
        self._stores = stores
        self._steps = steps
        self._slots = slots
        self._liveness = liveness
        self._resolving: set[tuple[Key, int]] = set()
        self._swept_versions: dict[bytes, int] = {}
        self._blocked: dict[int, tuple[float, str]] = {}  # by attempt: when and why it last failed
        self._resolved_count = 0
        self._slot_ranges = [
            (partition + prefix, partition + (prefix_range_end(prefix) or b""))
            for partition in map(partition_prefix, range(view.ring.partitions))
            for prefix in sorted(SLOTS_PREFIXES)
        ]

    def jobs(self) -> Mapping[str, Job]:
        return {"transaction slots": self.sweep}

    def metrics(self) -> Sequence[Metric]:
        resolved = "locks that were removed because their transaction was overdue"
        blocked = "transactions that this node can neither finish nor abort"
        return [
            CounterMetric("transaction_locks_resolved", resolved, lambda: self._resolved_count),
            Gauge("transactions_blocked", blocked, lambda: len(self.blocked_reasons())),
        ]

    def blocked_reasons(self) -> list[str]:
        """For each transaction that this node has recently failed to resolve, the reason."""
        since_s = self._ctx.clock_s() - BLOCKED_S
        self._blocked = {at: last for at, last in self._blocked.items() if last[0] > since_s}
        return [reason for _, reason in self._blocked.values()]

    def resolve_if_locked(self, key: bytes, state: bytes) -> bool:
        """Whether an encoded state is locked. If so, the lock is resolved once it is overdue."""
        if LOCK_START not in state:
            return False
        if (lock := visible_lock(decode_siblings(state))) is not None:
            self.resolve_if_overdue(decode_key(key), lock)
        return lock is not None

    def resolve_if_overdue(self, key: Key, lock: Lock) -> None:
        """Resolve a lock in the background, unless it is new."""
        is_overdue = abs(self._time.now_ms() - lock.at_ms) > lock.timeout_ms
        entry = key, lock.attempt_id
        if is_overdue and entry not in self._resolving and len(self._resolving) < RESOLVING_MAX:
            try:
                self._ctx.tasks.spawn(self._resolve(key, lock), "resolve a lock")
            except Overloaded:
                return
            self._resolving.add(entry)

    async def _resolve(self, key: Key, lock: Lock) -> None:
        clock_s = self._ctx.clock_s
        began_s = clock_s()
        obstacle = "the commit record cannot be read"
        try:
            if await self._should_wait_for_driver(lock):
                await asyncio.sleep(lock.timeout_ms / 1000)  # before the next question
                return
            if lock.driver and not lock.slot:  # `TransactionAttempt._apply` relies on this pause
                await asyncio.sleep(began_s + PATIENCE_S_MIN - clock_s())
            update = await self.decide(key, lock, clock_s() + RESOLVE_S_MAX)
            obstacle = "a key cannot be unlocked"
            await self._steps.update(key, update, clock_s() + UNLOCK_S_MAX)
            self._resolved_count += 1
            self._blocked.pop(lock.attempt_id, None)
        except DynamoError as error:
            self._record_failure(lock.attempt_id, f"{obstacle}: {error}")
        finally:
            self._resolving.discard((key, lock.attempt_id))

    async def _should_wait_for_driver(self, lock: Lock) -> bool:
        """A lagging driver would hold its keys for longer than the other nodes' clients wait."""
        driver = NodeId(lock.driver)
        is_lagging = driver in self._view.lagging and driver != self._view.me
        if not driver or (is_lagging and self._time.now_ms() > lock.at_ms + LAGGING_MS_MAX):
            return False
        return await self._liveness.is_active(driver, lock.attempt_id)

    async def decide(self, key: Key, lock: Lock, until_s: float) -> Sequence[Operation]:
        """Abort the lock's attempt unless it has committed. Returns the update that unlocks."""
        if lock.slot:
            abort = SwapSlot(
                lock.version, SlotState(lock.version + 1), (key,), may_use_reserve=True
            )
            slot = Key(*slots_bucket(lock.replica_count), lock.slot)
            state, _ = await self._slots.swap(slot, abort, until_s)
            if state.attempt_id == lock.attempt_id and state.writes:
                return release_for(lock.attempt_id, state.writes[0][1])
            if state.version < lock.version and self._time.now_ms() < lock.at_ms + LOST_RECORD_MS:
                raise NotReady("its replicas have lost their data; restore their disks if you can")
        return (ReleaseLock(lock.attempt_id),)

    def _record_failure(self, attempt_id: int, reason: str) -> None:
        if attempt_id in self._blocked or len(self.blocked_reasons()) < RESOLVING_MAX:
            self._blocked[attempt_id] = self._ctx.clock_s(), reason

    async def sweep(self) -> None:
        """Pause, then finish the records that the previous sweep has found too."""
        await asyncio.sleep(SWEEP_PAUSE_S)
        if self._view.ring.placement is None:
            return
        earlier = self._swept_versions
        self._swept_versions = {}
        run = self._stores.engine.steps.run
        for key in await run(self._local_slots):
            state = await run(self._stores.objects.get, key)
            if state and (slot := slot_in(decode_siblings(state))).writes:
                self._swept_versions[key] = slot.version
                if earlier.get(key) == slot.version:
                    await self._finish(decode_key(key), slot.attempt_id)
            await asyncio.sleep(0)

    def _local_slots(self) -> list[bytes]:
        """The encoded slots on this node's disk, of which it is the first reachable primary."""
        view = self._view
        keys = self._stored_slots()
        reachable = partial(filter, view.reachable.__contains__)
        return [key for key in keys if next(reachable(view.primaries(key)), None) == view.me]

    def stores_any_slot(self) -> bool:
        """Whether this node's disk has a slot. Since slots are never deleted, that is permanent."""
        return any(self._stored_slots())

    def _stored_slots(self) -> Iterator[bytes]:
        engine = self._stores.engine
        ranges = self._slot_ranges
        for bounds in compress(ranges, engine.may_hold(Table.OBJECTS, ranges)):
            for storage_key in engine.keys(Table.OBJECTS, *bounds, _SLOTS_PER_PARTITION_MAX):
                yield storage_key[PARTITION_BYTES:]

    async def _finish(self, slot: Key, attempt_id: int) -> None:
        """Apply a slot's record to all its keys, and only then empty the slot (rule 6)."""

        def deadline_s(timeout_s: float = RESOLVE_S_MAX) -> float:
            return self._ctx.clock_s() + timeout_s

        obstacle = "the commit record cannot be read"
        try:
            # The local copy may be a commit that has failed, so ask for the slot's final state.
            state, has_record = await self._slots.swap(slot, SwapSlot(), deadline_s())
            if has_record:
                obstacle = "a committed write cannot be applied"
                registry = self._view.properties
                removed = set(filterfalse(registry.created_type, registry.closed_types()))
                updates = {
                    key: release_for(state.attempt_id, packed)
                    for key, packed in state.writes
                    if key.bucket_type not in removed
                }
                errors = await self._steps.run_all(
                    updates,
                    lambda key: self._steps.update(key, updates[key], deadline_s(UNLOCK_S_MAX)),
                    stops_at_error=False,
                )
                for error in errors.values():
                    raise error
                obstacle = "the commit record cannot be removed"
                emptied = SlotState(state.version, state.attempt_id)
                step = SwapSlot(state.version, emptied, (), may_use_reserve=True)
                await self._slots.swap(slot, step, deadline_s())
            self._blocked.pop(attempt_id, None)
        except DynamoError as error:
            self._record_failure(attempt_id, f"{obstacle}: {error}")
