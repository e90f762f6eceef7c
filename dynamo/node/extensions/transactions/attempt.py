"""One attempt at a transaction: read, lock, validate, commit and apply."""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias

from msgspec import Struct

from dynamo.core.datatypes.locks import is_held_by, unpack_operations, visible_lock
from dynamo.core.datatypes.operations import (
    Lock,
    Operation,
    Outcome,
    ReadKey,
    ReadResult,
    Refusal,
    Script,
    SlotState,
    SwapSlot,
    TakeLock,
    adds_no_data,
    can_be_grouped,
    changes_key,
)
from dynamo.core.datatypes.versions import pack
from dynamo.core.encoding.codec import decode_clock
from dynamo.core.ids import Key
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import DynamoError, NotAtomic, OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.extensions.transactions.requests import PAUSE_S_MAX, StepRunner
from dynamo.node.extensions.transactions.slots import Slot, SlotPool
from dynamo.node.extensions.updates.request import AnyUpdateRequest, UpdateRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest

Operations: TypeAlias = Mapping[Key, Sequence[Operation]]
Outcomes: TypeAlias = dict[Key, Sequence[Outcome]]

Read: TypeAlias = Callable[[Key, Sequence[Operation], float], KeyRequest[tuple[ReadResult, int]]]
"""Makes a linearizable read of a key, given a timeout. Its result includes its size in bytes."""

_REREADS_MAX: Final = 3
_REREADS_S_MAX: Final = 0.25

_HANDOVER_PAUSES_S: Final = (0.005, 0.02)
"""An attempt that has waited for one key gives that key's last holder time to unlock the others."""


class Transaction(Struct, frozen=True):
    """Operations on several keys, which take effect together or not at all.

    Attributes:
        operations: those of each key, in order. A `CheckVersion` that fails ends the transaction.
        decide: gets the outcomes once the keys are locked, and returns other operations for some of
            them, or None to end the transaction. It may be called several times.
        read: reads keys without their coordinator. By default they are read by ordered updates.
        reserve: is told the total size of the outcomes, and raises if there is no memory for them.
        require_wanted: raises if the client has given up. It is called until the commit.
        prepare_s_max: it fails without effect if it is not ready to commit within this time.
        value_bytes_max: it raises `NotAtomic` rather than lock, and so rewrite, a larger value.
        choose_writes: gets the validated outcomes, and returns what to commit to the locked keys in
            place of their operations. These writes get no trial run, so they must not fail.
        on_changed: is told each key that ends the transaction with `Refusal.CHANGED`.
        prechecks: reads that are refused with `CHANGED` once a rival has won. They run whenever the
            transaction has had to wait, so that all losers end at once, and without a lock.
    """

    operations: Operations
    decide: Callable[[Outcomes], Operations | None] | None = None
    read: Read | None = None
    reserve: Callable[[int], None] = lambda _size_bytes: None
    require_wanted: Callable[[], None] = lambda: None
    prepare_s_max: float = math.inf
    value_bytes_max: int | None = None
    choose_writes: Callable[[Outcomes], Operations] | None = None
    on_changed: Callable[[Key], None] = lambda _key: None
    prechecks: Operations = {}

    @property
    def can_be_combined(self) -> bool:
        """Whether it has no condition and no script, and so cannot affect others in its batch."""
        return self.decide is None and all(
            can_be_grouped(some) and Script not in map(type, some)
            for some in self.operations.values()
        )

    def written_keys(self) -> list[Key]:
        """The keys that it may change."""
        return [
            key
            for key, some in self.operations.items()
            if self.decide is not None or any(map(changes_key, some))
        ]


class LockConflict(Exception):
    """The attempt had no effect: other transactions hold `keys`, or a waiter has aborted it."""

    def __init__(self, keys: Sequence[Key] = ()) -> None:
        self.keys = keys


class TransactionAttempt:
    """One attempt. The caller runs `prepare`, then perhaps `commit`, and always `release`.

    Attributes:
        has_locked_stale: it has tried to lock keys because they changed after it had read them.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        steps: StepRunner,
        slots: SlotPool,
        transaction: Transaction,
        until_s: float,
    ) -> None:
        """`until_s` is the deadline for `prepare`."""
        self.outcomes: Outcomes = {}
        self.has_locked_stale = False
        self._ctx = ctx
        self._generations = view.generations
        self._steps = steps
        self._slots = slots
        self._transaction = transaction
        self._operations = dict(transaction.operations)
        self._until_s = until_s
        self._lock = Lock(ctx.rng.getrandbits(62) + 1)
        self._slot: Slot | None = None
        self._writes: dict[Key, Sequence[Operation]] = {}  # of each key that may have the lock
        self._versions: dict[Key, Context] = {}  # of each key that was read
        self._sizes: dict[Key, int] = {}
        self._size_bytes = 0
        self._has_waited = False
        self._refusals: dict[Key, Refusal] = {}
        self._flushes = view.generations.changes
        self.began_s = ctx.clock_s()

    async def prepare(
        self,
        written: Sequence[Key],
        contended: Collection[Key],
        lock_timeout_s: float,
        *,
        locks_all: bool,
    ) -> bool:
        """Rules 2 and 3. Returns False if a condition fails. Any error leaves no effect."""
        name, version = b"", 0
        if written:
            self._slot = await self._slots.take(written, self._until_s)
            name, version, _ = self._slot
        self._lock = Lock(self._lock.attempt_id, name, version, round(1000 * lock_timeout_s))
        self._has_waited = bool(contended)
        wanted = list(self._operations) if locks_all else written
        locked = {*wanted, *contended}
        await self._read([key for key in self._operations if key not in locked])
        await self.lock_contended(contended)
        stale = [key for key in wanted if key not in contended]
        rereads_left = 0 if locked else _REREADS_MAX
        while await self._lock_and_decide(stale):
            if not (stale := await self.validate()):
                return True
            if rereads_left and self._ctx.clock_s() < self.began_s + _REREADS_S_MAX:
                rereads_left -= 1
                await self._read(stale)  # that is cheaper than locks, and delays no writer
                stale = []
            elif self.has_locked_stale:  # or each validation could find yet another key changed
                stale = self._with_unlocked_keys(stale)
            else:
                self.has_locked_stale = True
        return False

    def _with_unlocked_keys(self, stale: Collection[Key]) -> list[Key]:
        return [key for key in self._operations if key not in self._writes or key in stale]

    async def lock_contended(self, keys: Iterable[Key]) -> None:
        """Rule 9: wait for these locks one at a time, in key order."""
        for key in sorted(keys):
            await self.take_locks([key], waits=True)

    async def _lock_and_decide(self, keys: Sequence[Key]) -> bool:
        await self.take_locks(keys, waits=False)
        for pause_s in _HANDOVER_PAUSES_S if self._has_waited else ():
            if set(self._refusals.values()) == {Refusal.LOCKED}:
                await asyncio.sleep(pause_s)
                refused = list(self._refusals)
                self._refusals.clear()
                await self.take_locks(refused, waits=False)
        if Refusal.CHANGED in self._refusals.values():
            for key, refusal in self._refusals.items():
                if refusal is Refusal.CHANGED:
                    self._transaction.on_changed(key)
            return False
        if Refusal.WRONG_KIND in self._refusals.values():
            raise NotAtomic("a key holds a plain object, which cannot be part of a transaction")
        if Refusal.OVERFLOW in self._refusals.values():
            raise NotAtomic(
                f"a stored value is above {self._transaction.value_bytes_max} bytes, the limit for"
                " a transaction with this many keys; use fewer keys, or write that key by itself"
            )
        if self._refusals:
            raise LockConflict(sorted(self._refusals))
        if self._transaction.decide is None:
            return True
        if (changed := self._transaction.decide(self.outcomes)) is None:
            return False
        changed = {key: new for key, new in changed.items() if new != self._operations[key]}
        self._operations.update(changed)
        return not changed or await self._lock_and_decide(list(changed))

    async def _read(self, keys: Sequence[Key]) -> None:
        read = self._transaction.read

        def make(key: Key) -> AnyKeyRequest:
            if read is not None and set(map(type, self._operations[key])) == {ReadKey}:
                return read(key, self._operations[key], self._until_s - self._ctx.clock_s())
            return self._steps.update(key, self._operations[key], self._until_s)

        def record(key: Key, request: AnyKeyRequest) -> None:
            if isinstance(request, UpdateRequest):
                self._versions[key] = _version_vector(request.clock)
                self._record_update(key, request, skipped=0)
                return
            seen, size_bytes = request.result()
            self._versions[key] = (
                _version_vector(seen.clock)
                if request.is_tentative
                else request.state.version_vector()
            )
            self._record(key, [seen] * len(self._operations[key]), size_bytes)

        await self._run(keys, make, record)

    async def take_locks(self, keys: Sequence[Key], *, waits: bool) -> None:
        """Rule 2: lock these keys in parallel, and record their outcomes and writes."""
        step = TakeLock(self._lock, waits, self._transaction.value_bytes_max)
        locked_before = self._writes.keys() & keys

        def make(key: Key) -> AnyKeyRequest:
            request = self._steps.update(key, (step, *self._operations[key]), self._until_s)
            request.is_counted = key not in locked_before
            self._writes[key] = ()
            return request

        def record(key: Key, request: AnyUpdateRequest) -> None:
            taken = request.results[0]
            if taken.refusal is not None:
                self._refusals[key] = taken.refusal
                if taken.refusal is not Refusal.CHANGED or key not in locked_before:
                    del self._writes[key]
                return
            self._writes[key] = (
                unpack_operations(taken.packed)
                if taken.packed
                else list(filter(changes_key, self._operations[key]))
            )
            self._record_update(key, request, skipped=1)

        await self._run(keys, make, record)

    def _record_update(self, key: Key, request: AnyUpdateRequest, skipped: int) -> None:
        results = request.results
        if results[0].refusal is Refusal.CHANGED:
            self._refusals[key] = Refusal.CHANGED
        self._record(key, results[skipped:], sum([len(result.packed) for result in results]))

    def _record(self, key: Key, outcomes: Sequence[Outcome], size_bytes: int) -> None:
        self._size_bytes += size_bytes - self._sizes.get(key, 0)
        self._sizes[key] = size_bytes
        self._transaction.reserve(self._size_bytes)
        self.outcomes[key] = outcomes

    async def validate(self) -> list[Key]:
        """Rule 3: return the keys that may have changed since they were read or locked.

        A key's state can recur only after a flush, or once a tombstone has been collected, which
        takes six times `stragglers_s_max`. So only locks count after half of that time.
        """
        stale: list[Key] = []

        def check(key: Key, request: AnyKeyRequest) -> None:
            if not self._is_unchanged(key, request.state):
                stale.append(key)

        await self._run(
            self._operations, lambda key: self._steps.read_majority(key, self._until_s), check
        )
        if self._generations.changes != self._flushes:
            raise LockConflict
        if self._ctx.clock_s() - self.began_s > 3 * self._ctx.cluster.stragglers_s_max:
            return self._with_unlocked_keys(stale)
        return stale

    def _is_unchanged(self, key: Key, state: Siblings) -> bool:
        if key in self._writes:
            return is_held_by(visible_lock(state), self._lock.attempt_id)
        known = self._versions[key]
        found = state.version_vector()
        return found == known or all(found[actor] <= known.get(actor, 0) for actor in found)

    async def _run(
        self,
        keys: Collection[Key],
        make: Callable[[Key], AnyKeyRequest],
        record: Callable[[Key, Any], None],
    ) -> None:
        if keys and not self._refusals:
            self._transaction.require_wanted()
            for error in (await self._steps.run_all(keys, make, record)).values():
                raise error

    async def commit(self, until_s: float, on_applied: Callable[[Key, object], None]) -> None:
        """Rules 4 and 5. Raises `LockConflict` if a waiter has aborted the attempt."""
        writes = self._writes
        if self._transaction.choose_writes is not None:
            chosen = self._transaction.choose_writes(self.outcomes)
            writes = {key: chosen.get(key, ()) for key in writes}
        if (slot := self._slot) is None or not any(writes.values()):
            return
        self._transaction.require_wanted()
        # From here on, only the slot decides whether the locks may be removed.
        self._writes = {}
        self._slot = None
        try:
            state, has_record = await self.write_record(slot, writes, until_s)
        except DynamoError as error:
            self._slots.abandon(slot)
            if error.definite:
                self._writes = writes
            raise
        slot = slot._replace(version=state.version)
        if state.attempt_id != self._lock.attempt_id:
            self._writes = writes
            (self._slots.abandon if has_record else self._slots.put_back)(slot)
            raise LockConflict
        try:
            await self._steps.release(self._lock.attempt_id, writes, until_s, on_applied=on_applied)
        except DynamoError as error:
            self._slots.abandon(slot)
            raise OutcomeUnknown(
                f"the transaction has committed, but is not yet applied to every key: {error}"
            ) from None
        self._slots.put_back(slot)

    async def write_record(
        self, slot: Slot, writes: Operations, until_s: float
    ) -> tuple[SlotState, bool]:
        """Rule 4. It may be repeated, since the slot keeps the id of the attempt that committed."""
        record = [(key, pack(operations)) for key, operations in writes.items()]
        new = SlotState(slot.version + 1, self._lock.attempt_id, record)
        frees_space = all(adds_no_data(write) for some in writes.values() for write in some)
        step = SwapSlot(slot.version, new, wanted=(), may_use_reserve=frees_space)
        is_in_doubt = False
        while True:
            try:
                state, has_record = await self._slots.swap(slot.name, step, until_s)
            except DynamoError as error:
                is_in_doubt |= not error.definite
                if not is_in_doubt:
                    raise
                if self._ctx.clock_s() + 2 * PAUSE_S_MAX >= until_s:
                    raise OutcomeUnknown(f"the commit was not confirmed: {error}") from None
                await asyncio.sleep(PAUSE_S_MAX / 4)
                continue
            if state.version > new.version and is_in_doubt:
                raise OutcomeUnknown("the commit was not confirmed before its slot was reused")
            return state, has_record

    async def release(self, until_s: float) -> None:
        """Remove the locks of an attempt that certainly has not committed, and never will."""
        if self._slot is not None:
            self._slots.put_back(self._slot)
        if self._writes:
            with suppress(DynamoError):
                await self._steps.release(
                    self._lock.attempt_id, dict.fromkeys(self._writes, ()), until_s
                )


def _version_vector(clock: bytes) -> Context:
    entries = decode_clock(clock).entries if clock else {}
    return {actor: counter for actor, (counter, _) in entries.items()}
