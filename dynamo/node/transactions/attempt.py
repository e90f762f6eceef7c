"""One attempt at a transaction: read, lock, validate, commit and apply."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec import Struct

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.core.datatypes.locks import is_held_by, unpack_operations, visible_lock
from dynamo.core.datatypes.operations import (
    READ_KEY,
    Lock,
    Operation,
    Outcome,
    ReadKey,
    ReadResult,
    Refusal,
    ReleaseLock,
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
from dynamo.core.ids import Bucket, Key, encode_bucket
from dynamo.core.objects.generations import Generation
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import DynamoError, NotAtomic, OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest
from dynamo.node.transactions.liveness import PATIENCE_S_MIN, ActiveAttempts
from dynamo.node.transactions.requests import (
    IN_FLIGHT_BYTES_MAX,
    LARGE_BYTES,
    PAUSE_S_MAX,
    StepRunner,
    StoredSizes,
)
from dynamo.node.transactions.slots import RecordSlot, SlotPool
from dynamo.node.updates.request import AnyUpdateRequest, UpdateRequest

Operations: TypeAlias = Mapping[Key, Sequence[Operation]]
Outcomes: TypeAlias = dict[Key, Sequence[Outcome]]

Read: TypeAlias = Callable[[Key, Sequence[Operation], float], KeyRequest[tuple[ReadResult, int]]]
"""Makes a linearizable read of a key, given a timeout. Its result includes its size in bytes."""

ASK_AFTER_MS: Final = 250
ABORT_AFTER_MS: Final = 1500
"""The age of a lock at which a waiter asks its driver or, below feature level 15, aborts it."""

_REREADS_MAX: Final = 3
_REREADS_S_MAX: Final = 0.25
_VALIDATIONS_MAX: Final = _REREADS_MAX + 5
_EXTRA_S_PER_BYTE: Final = 2e-7

_COMMIT_IN_VALIDATIONS: Final = 6
"""The commit and the apply take this many times the round trips and CPU time of a validation."""

_PROBES_IN_VALIDATIONS: Final = 2.5  # two round trips, and a margin for the disks

_HANDOVER_PAUSES_S: Final = (0.005, 0.02)
"""An attempt that has waited for one key gives that key's last holder time to unlock the others."""


class NextOperations(NamedTuple):
    """What a transaction's `decide` wants to run, given the outcomes so far.

    Attributes:
        is_final: these are all its keys and operations. Otherwise it only needs their outcomes.
    """

    operations: Operations
    is_final: bool
    written_bytes: int = 0


class Transaction(Struct, frozen=True):
    """Operations on several keys, which take effect together or not at all.

    Attributes:
        operations: those of each key, in order. A `CheckVersion` that fails ends the transaction.
        decide: chooses the operations, on these keys or others, given the outcomes of the previous
            ones (rule 12). `operations` then only reads the first keys.
        is_read_only: `decide` chooses no writes.
        read: reads keys without their coordinator. By default they are read by ordered updates.
        reserve: is told the total size of the outcomes, and raises if there is no memory for them.
        require_wanted: raises if the client has given up. It is called until the commit.
        confirm: precedes the commit, and gets an estimate of the time that the rest will take. It
            raises an error, or returns the deadline for the rest.
        overtime_s_max: how long after its timeout it may continue, as long as its requests succeed.
        locked_bytes_max: it raises `NotAtomic` rather than lock, and so rewrite, more stored bytes.
        choose_writes: gets the outcomes, and returns what to commit to the locked keys in place of
            their operations. These writes get no trial run, so they must not fail.
        on_changed: is told each key that ends the transaction with `Refusal.CHANGED`.
        on_key_failed: if given, the writes need order but not atomicity (rule 11). It is told each
            key whose outcome is unknown, although the others have succeeded.
        prechecks: reads that are refused with `CHANGED` once a rival has won. They run whenever the
            transaction has had to wait, so that all losers end at once, and without a lock.
    """

    operations: Operations
    decide: Callable[[Operations, Outcomes], NextOperations] | None = None
    read: Read | None = None
    reserve: Callable[[int], None] = lambda _size_bytes: None
    require_wanted: Callable[[], None] = lambda: None
    confirm: Callable[[float], Awaitable[float]] | None = None
    overtime_s_max: float = 0.0
    locked_bytes_max: float = math.inf
    choose_writes: Callable[[Outcomes], Operations] | None = None
    on_changed: Callable[[Key], None] = lambda _key: None
    on_key_failed: Callable[[Key, DynamoError], None] | None = None
    prechecks: Operations = {}
    is_read_only: bool = False

    @property
    def can_be_combined(self) -> bool:
        """Whether it has no condition and no script, and so cannot affect others in its batch."""
        return self.decide is None and all(
            can_be_grouped(some) and Script not in map(type, some)
            for some in self.operations.values()
        )

    def written_keys(self) -> list[Key]:
        """The keys that it may change."""
        if self.decide is not None:
            return [] if self.is_read_only else list(self.operations)
        return [key for key, some in self.operations.items() if any(map(changes_key, some))]


class AttemptDeadlines(NamedTuple):
    """The time limits of a transaction's attempts.

    Attributes:
        waits_until_s: an attempt may begin, or wait for another's lock, until this time.
        timeout_at_s: each request of an attempt gets the time from the attempt's start until then,
            and more for slow links and large values.
        ends_s: no request of `prepare` runs after this time.
    """

    waits_until_s: float
    timeout_at_s: float
    ends_s: float


class AttemptServices(NamedTuple):
    """The parts of a node that an attempt uses."""

    ctx: NodeContext
    view: ClusterView
    steps: StepRunner
    slots: SlotPool
    liveness: ActiveAttempts


class LockConflict(Exception):
    """The attempt had no effect, and can be repeated. Other transactions hold `keys`."""

    def __init__(self, reason: str, keys: Sequence[Key] = ()) -> None:
        self.reason = reason
        self.keys = keys


class TransactionAttempt:
    """One attempt. The caller runs `prepare`, then perhaps `commit`, and always `release`.

    Attributes:
        operations: those of each key, as far as `decide` has chosen them.
        has_locked_stale: it has tried to lock keys because they changed after it had read them.
    """

    def __init__(
        self,
        services: AttemptServices,
        transaction: Transaction,
        deadlines: AttemptDeadlines,
        written_bytes: int,
    ) -> None:
        self._ctx, self._view, self._steps, self._slots, self._liveness = services
        self.id = self._ctx.rng.getrandbits(62) + 1
        self.outcomes: Outcomes = {}
        self.has_locked_stale = False
        self.began_s = self._locking_began_s = self._progressed_s = self._ctx.clock_s()
        self._transit_s = self._liveness.transit_s()
        self._validation_s = 0.0
        self._transaction = transaction
        self._deadlines = deadlines
        self._written_bytes = written_bytes
        self.operations = dict(transaction.operations)
        self._lock = Lock(self.id, timeout_ms=ABORT_AFTER_MS)
        if self._view.level >= LOCKED_WRITES_LEVEL:
            self._lock = Lock(self.id, timeout_ms=ASK_AFTER_MS, driver=self._ctx.me)
        self._slot: RecordSlot | None = None
        self._needs_slot = False
        self._busy: set[Key] = set()  # the keys that have changed between two reads
        self._unaffected: set[Key] = set()  # the keys that a trial of their writes did not change
        self._writes: dict[Key, Sequence[Operation]] = {}  # of each key that may have the lock
        self._chosen: Operations = {}  # what the commit is to write instead
        self._versions: dict[Key, Context] = {}  # of each key that was read
        self._read_last: Collection[Key] = ()  # one key that was read after all the others
        self._stored_sizes = StoredSizes(self._transit_s)
        self._outcome_sizes: dict[Key, int] = {}
        self._outcome_bytes = 0
        self._has_waited = False
        self._refusals: dict[Key, Refusal] = {}
        self._generations = self._current_generations()

    def is_progressing(self) -> bool:
        """Rule 7: whether waiters should leave its locks alone, as a request has just succeeded."""
        return self._ctx.clock_s() - self._progressed_s < self._patience_s()

    def _patience_s(self) -> float:
        return self._liveness.patience_s() + self._transfer_s()

    def _transfer_s(self) -> float:
        """The extra time for the values in flight, which a lock rewrites."""
        stored_bytes = min(self._stored_sizes.total_bytes, 2 * IN_FLIGHT_BYTES_MAX)
        return (stored_bytes + self._written_bytes) * _EXTRA_S_PER_BYTE

    def _request_deadline_s(self) -> float:
        _, timeout_at_s, ends_s = self._deadlines
        timeout_s = timeout_at_s - self.began_s + self._transit_s + self._transfer_s()
        return min(self._ctx.clock_s() + timeout_s, ends_s)

    # -- prepare -----------------------------------------------------------------------------------

    async def prepare(
        self, written: Sequence[Key], contended: Collection[Key], *, locks_all: bool
    ) -> bool:
        """Rules 2 and 3. Returns False if a condition fails. Any error leaves no effect."""
        self._needs_slot = bool(written) and self._transaction.on_key_failed is None
        if self._transaction.decide is None:
            await self._take_slot(written)
        else:
            written = ()
        self._has_waited = bool(contended)
        wanted = list(self.operations) if locks_all else written
        locked = {*wanted, *contended}
        await self._read([key for key in self.operations if key not in locked])
        await self.lock_contended(contended)
        self._locking_began_s = self._ctx.clock_s()
        stale = [key for key in wanted if key not in contended]
        rereads_left = 0 if locked else _REREADS_MAX
        for _ in range(_VALIDATIONS_MAX):
            if not (await self._lock_all(stale) and await self._choose_writes()):
                return False
            if not (stale := await self.validate()):
                return True
            is_early = self._ctx.clock_s() < self.began_s + _REREADS_S_MAX
            rereads_left = 0 if self._writes else rereads_left
            if rereads_left and (is_early or (len(stale) == 1 and not self._read_last)):
                rereads_left -= 1
                await self._read(stale)  # that is cheaper than locks, and delays no writer
                self._read_last = stale if len(stale) == 1 else ()
                stale = []
            elif self.has_locked_stale:  # or each validation could find yet another key changed
                stale = self._with_unlocked_keys(stale)
            else:
                self.has_locked_stale = True
                self._read_last = ()
                rereads_left = 0
        raise LockConflict("other clients keep overwriting its keys")

    async def _take_slot(self, keys: Sequence[Key]) -> None:
        if self._needs_slot and self._slot is None and keys:
            self._slot = await self._slots.take(keys, self._request_deadline_s())
            self._lock = self._slot.named_in(self._lock)

    def _with_unlocked_keys(self, stale: Iterable[Key]) -> list[Key]:
        unlocked = (key for key in self.operations if key not in self._writes)
        return list(dict.fromkeys([*stale, *unlocked]))

    async def lock_contended(self, keys: Iterable[Key]) -> None:
        """Rule 9: wait for these locks one at a time, in key order."""
        for key in sorted(keys):
            await self.take_locks([key], waits=True)

    async def _lock_all(self, keys: Sequence[Key]) -> bool:
        """Returns False if a condition has failed."""
        await self.take_locks(keys, waits=False)
        for pause_s in _HANDOVER_PAUSES_S if self._has_waited else ():
            if set(self._refusals.values()) == {Refusal.LOCKED}:
                await asyncio.sleep(pause_s)
                refused = list(self._refusals)
                self._refusals.clear()
                await self.take_locks(refused, waits=False)
        transaction = self._transaction
        if Refusal.CHANGED in self._refusals.values():
            for key, refusal in self._refusals.items():
                if refusal is Refusal.CHANGED:
                    transaction.on_changed(key)
            return False
        if Refusal.WRONG_KIND in self._refusals.values():
            raise NotAtomic("a key holds a plain object, which cannot be part of a transaction")
        if self._refusals:
            raise LockConflict("other transactions hold its keys", sorted(self._refusals))
        return True

    async def _choose_writes(self) -> bool:
        """Rule 12. Returns False if a condition has failed."""
        transaction = self._transaction
        while transaction.decide is not None:
            decision = transaction.decide(self.operations, self.outcomes)
            to_try, to_lock = self._adopt(decision)
            if not (to_try or to_lock):
                assert decision.is_final, "otherwise it needs an outcome that is not known"
                break
            self._read_last = ()
            await self._read(to_try)
            if not await self._lock_all(to_lock):
                return False
        if len(self.operations) == 1 and not self._writes:
            self._read_last = list(self.operations)
        chosen = transaction.choose_writes(self.outcomes) if transaction.choose_writes else None
        self._chosen = {
            key: own if chosen is None else chosen.get(key, ()) for key, own in self._writes.items()
        }
        return True

    def _adopt(self, decision: NextOperations) -> tuple[list[Key], list[Key]]:
        """Take over a decision's operations. Returns the keys to try, and the keys to lock."""
        self._written_bytes = decision.written_bytes
        asked = self.operations
        wanted = decision.operations
        if decision.is_final:
            wanted = dict.fromkeys(self._writes, (READ_KEY,)) | dict(wanted)
            self.operations = dict(wanted)
            self.outcomes = {key: self.outcomes[key] for key in wanted if key in self.outcomes}
        else:
            self.operations = asked | dict(wanted)
        to_try: list[Key] = []
        to_lock: list[Key] = []
        for key, operations in wanted.items():
            before = tuple(asked.get(key, ()))
            is_locked = key in self._writes
            is_needed = tuple(operations) != (before if is_locked else before[: len(operations)])
            if is_needed:
                self._unaffected.discard(key)
            writes = key not in self._unaffected and any(map(changes_key, operations))
            if decision.is_final and writes and not is_locked:
                to_lock.append(key)
            elif is_needed:
                cannot_try = self._needs_trial(key) and not self._lock.driver  # below level 15
                must_lock = is_locked or key in self._busy or cannot_try
                (to_lock if must_lock else to_try).append(key)
        return to_try, to_lock

    def _needs_trial(self, key: Key) -> bool:
        """Whether a plain read would store writes, or wait for a lock while others are held."""
        return bool(self._writes) or any(map(changes_key, self.operations[key]))

    async def _read(self, keys: Sequence[Key]) -> None:
        read = self._transaction.read
        trial = TakeLock(self._lock, waits=not self._writes, is_trial=True)

        def make(key: Key) -> AnyKeyRequest:
            until_s = self._request_deadline_s()
            if self._needs_trial(key):
                return self._steps.update(key, (trial, *self.operations[key]), until_s)
            if read is not None and set(map(type, self.operations[key])) == {ReadKey}:
                return read(key, self.operations[key], until_s - self._ctx.clock_s())
            return self._steps.update(key, self.operations[key], until_s)

        def record(key: Key, request: AnyKeyRequest) -> None:
            version = self._versions.get(key)
            if isinstance(request, UpdateRequest):
                is_trial = request.change.operations[0] is trial
                if is_trial and (refusal := request.results[0].refusal):
                    self._refusals[key] = refusal
                elif is_trial and not request.results[0].number:
                    self._unaffected.add(key)
                else:
                    self._unaffected.discard(key)
                self._versions[key] = _version_vector(request.clock)
                self._record_update(key, request, skipped=is_trial)
            else:
                seen, size_bytes = request.result()
                self._versions[key] = (
                    _version_vector(seen.clock)
                    if request.is_tentative
                    else request.state.version_vector()
                )
                self._record(key, [seen] * len(self.operations[key]), size_bytes)
            self._stored_sizes.record(key, self._outcome_sizes[key])
            if version not in (None, self._versions[key]):
                self._busy.add(key)

        await self._run(keys, make, record)

    async def take_locks(self, keys: Sequence[Key], *, waits: bool) -> None:
        """Rule 2: lock these keys in parallel, and record their outcomes and writes.

        A lock rewrites its value. So large values refuse at first, and are then locked in turns.
        """
        await self._take_slot(keys)
        step = TakeLock(self._lock, waits, LARGE_BYTES)
        locked_before = self._writes.keys() & keys
        large: list[Key] = []

        def make(key: Key) -> AnyKeyRequest:
            until_s = self._deadlines.waits_until_s if waits else self._request_deadline_s()
            request = self._steps.update(key, (step, *self.operations[key]), until_s)
            request.counts_in_metrics = key not in locked_before and step.bytes_max is not None
            self._writes[key] = ()
            return request

        def record(key: Key, request: AnyUpdateRequest) -> None:
            taken = request.results[0]
            is_large = taken.refusal is Refusal.OVERFLOW
            self._stored_sizes.record(key, max(taken.number, LARGE_BYTES if is_large else 0))
            if taken.refusal is None:
                self._writes[key] = (
                    unpack_operations(taken.packed)
                    if taken.packed
                    else list(filter(changes_key, self.operations[key]))
                )
                self._record_update(key, request, skipped=1)
                return
            if is_large:
                large.append(key)
            else:
                self._refusals[key] = taken.refusal
            if key not in locked_before:
                del self._writes[key]

        await self._run(keys, make, record)
        if large and self._stored_sizes.total_bytes > self._transaction.locked_bytes_max:
            raise NotAtomic("the stored values are too large to be locked")
        if self._refusals:
            self._refusals.update(dict.fromkeys(large, Refusal.LOCKED))
        step = TakeLock(self._lock, waits)
        await self._run(list(large), make, record)

    def _record_update(self, key: Key, request: AnyUpdateRequest, skipped: int) -> None:
        results = request.results
        if results[0].refusal is Refusal.CHANGED:
            self._refusals[key] = Refusal.CHANGED
        self._record(key, results[skipped:], sum([len(result.packed) for result in results]))

    def _record(self, key: Key, outcomes: Sequence[Outcome], size_bytes: int) -> None:
        self._outcome_bytes += size_bytes - self._outcome_sizes.get(key, 0)
        self._outcome_sizes[key] = size_bytes
        self._transaction.reserve(self._outcome_bytes)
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

        began_s = self._ctx.clock_s()
        skipped = self._locks_that_the_commit_validates() or self._read_last
        await self._run(
            [key for key in self.operations if key not in skipped],
            lambda key: self._steps.read_majority(key, self._request_deadline_s()),
            check,
        )
        self._validation_s = self._ctx.clock_s() - began_s
        if self._current_generations() != self._generations:
            raise LockConflict("a bucket was flushed")
        if self._ctx.clock_s() - self.began_s > 3 * self._ctx.cluster.stragglers_s_max:
            return self._with_unlocked_keys(stale)
        return stale

    def _current_generations(self) -> set[Generation]:
        """The generations of the transaction's buckets that have ever been flushed."""
        if not (known := self._view.generations.known):
            return set()
        buckets = {key[:2] for key in self._transaction.operations}
        prefixes = (encode_bucket(Bucket(*bucket)) for bucket in buckets)
        return {known[prefix] for prefix in prefixes if prefix in known}

    def _locks_that_the_commit_validates(self) -> Collection[Key]:
        """The keys whose locks were in place if the commit succeeds.

        No write of an object bypasses its coordinator, so only an abort or a flush removes its
        lock. A flush removes all locks of its bucket, so one key of each bucket is enough to detect
        it. With a single bucket none is needed, since the flush may follow the transaction.
        """
        last_of_bucket = {key[:2]: key for key in self.operations}
        if not any(self._chosen.values()) or REDIS_TYPE in dict(last_of_bucket.keys()):
            return ()
        if len(last_of_bucket) == 1:
            return self._writes
        return self._writes.keys() - last_of_bucket.values()

    def _is_unchanged(self, key: Key, state: Siblings) -> bool:
        if key in self._writes:
            return is_held_by(visible_lock(state), self.id)
        known = self._versions[key]
        found = state.version_vector()
        return found == known or all(found[actor] <= known.get(actor, 0) for actor in found)

    async def _run(
        self,
        keys: Collection[Key],
        make: Callable[[Key], AnyKeyRequest],
        record: Callable[[Key, Any], None],
    ) -> None:
        def on_success(key: Key, request: AnyKeyRequest) -> None:
            self._progressed_s = self._ctx.clock_s()
            record(key, request)

        if keys and not self._refusals:
            self._transaction.require_wanted()
            self._progressed_s = self._ctx.clock_s()
            errors = await self._steps.run_all(keys, make, on_success, self._stored_sizes)
            for error in errors.values():
                raise error

    # -- commit ------------------------------------------------------------------------------------

    async def commit(self, on_applied: Callable[[Key], None]) -> None:
        """Rules 10, 4 and 5. Raises `LockConflict` if a waiter has aborted the attempt."""
        if not any(self._chosen.values()):
            return
        transaction = self._transaction
        assert transaction.confirm is not None, "its batch has set it"
        self._progressed_s = math.inf
        # Either measurement can include a delay that will not recur, such as a new Paxos term.
        locking_s = self._ctx.clock_s() - self._locking_began_s
        remaining_s = min(_COMMIT_IN_VALIDATIONS * self._validation_s, locking_s + self._transit_s)
        # On a slow link, the commit and the apply may each probe their coordinator first.
        remaining_s += min(_PROBES_IN_VALIDATIONS * self._validation_s, self._transit_s)
        until_s = await transaction.confirm(remaining_s)
        transaction.require_wanted()
        self._progressed_s = self._ctx.clock_s()
        if self._slot is None:
            for key, error in (await self._apply(until_s, on_applied)).items():
                assert transaction.on_key_failed is not None, "otherwise it has a slot"
                transaction.on_key_failed(key, error)
            return
        slot = await self._decide(self._slot, until_s)
        for error in (await self._apply(until_s, on_applied)).values():
            self._slots.abandon(slot)
            raise OutcomeUnknown(f"the transaction has reached only some of its keys yet: {error}")
        self._slots.put_back(slot)

    async def _decide(self, slot: RecordSlot, until_s: float) -> RecordSlot:
        """Commit, and return the slot with its new version."""
        locked = self._writes
        # From here on, only the slot decides whether the locks may be removed.
        self._writes = {}
        self._slot = None
        record = [
            (key, b"" if slot.replica_count and list(writes) == locked[key] else pack(writes))
            for key, writes in self._chosen.items()
        ]
        try:
            state, has_record = await self.write_record(slot, record, until_s)
        except DynamoError as error:
            self._slots.abandon(slot)
            if error.definite:
                self._writes = locked
            raise
        slot = slot._replace(version=state.version)
        if state.attempt_id != self.id:
            self._writes = locked
            (self._slots.abandon if has_record else self._slots.put_back)(slot)
            raise LockConflict("it stalled, and a request that waited for its keys has aborted it")
        self._progressed_s = -math.inf  # a waiter may now apply its own key
        return slot

    async def write_record(
        self, slot: RecordSlot, record: list[tuple[Key, bytes]], until_s: float
    ) -> tuple[SlotState, bool]:
        """Rule 4. It may be repeated, since the slot keeps the id of the attempt that committed."""
        new = SlotState(slot.version + 1, self.id, record)
        # Locks that hold their writes have already been given space, and the apply will free some.
        may_use_reserve = slot.replica_count > 0 or all(
            adds_no_data(write) for writes in self._chosen.values() for write in writes
        )
        step = SwapSlot(slot.version, new, wanted=(), may_use_reserve=may_use_reserve)
        is_in_doubt = False
        while True:
            try:
                state, has_record = await self._slots.swap(slot.key, step, until_s)
            except DynamoError as error:
                is_in_doubt |= not error.definite
                if not is_in_doubt:
                    raise
                if self._ctx.clock_s() + 2 * PAUSE_S_MAX >= until_s:
                    raise OutcomeUnknown(f"the commit was not confirmed: {error}") from None
                await asyncio.sleep(PAUSE_S_MAX / 4)
                continue
            if state.version != new.version and is_in_doubt:
                raise OutcomeUnknown("the commit was not confirmed before its slot was reused")
            return state, has_record

    async def _apply(
        self, until_s: float, on_applied: Callable[[Key], None]
    ) -> dict[Key, DynamoError]:
        """Rule 5. Returns an error for each key that may not have its writes.

        Without a slot, a lock that is gone may have been discarded by a waiter. That takes at least
        `PATIENCE_S_MIN`, so until then only a later write can have replaced it.
        """
        self._writes = {}
        discarded: dict[Key, DynamoError] = {}

        def record(key: Key, request: AnyUpdateRequest) -> None:
            if not self._lock.slot:
                self._progressed_s = self._ctx.clock_s()
                is_late = self._progressed_s - self.began_s >= PATIENCE_S_MIN
                if is_late and not request.results[0].number:
                    discarded[key] = OutcomeUnknown("the write stalled, and its lock was removed")
            on_applied(key)

        step = ReleaseLock(self.id)
        updates = {key: (step, *writes) for key, writes in self._chosen.items()}
        errors = await self._steps.release(updates, until_s, record, self._stored_sizes)
        return errors | discarded

    async def release(self) -> None:
        """Remove the locks of an attempt that certainly has not committed, and never will."""
        if self._writes:
            unlock = (ReleaseLock(self.id),)
            clock_s = self._ctx.clock_s
            timeout_s = self._patience_s()
            await self._steps.run_all(
                self._writes,
                lambda key: self._steps.update(key, unlock, clock_s() + timeout_s),
                sizes=self._stored_sizes,
                stops_at_error=False,
            )
        if self._slot is not None:  # only now, or a waiter for these locks could abort its next use
            self._slots.put_back(self._slot)


def _version_vector(clock: bytes) -> Context:
    entries = decode_clock(clock).entries if clock else {}
    return {actor: counter for actor, (counter, _) in entries.items()}
