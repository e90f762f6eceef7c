"""Runs the transactions of this node's clients: queues, combines and retries them.

A key admits one transaction at a time. So a transaction waits while another one of this node writes
any of its keys, and those that have waited for the same keys then run as one (`batches.py`).
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from dynamo.core.cluster.levels import TRANSACTIONS_LEVEL
from dynamo.core.datatypes.operations import Refusal
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import Key
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import DeadlineExceeded, DynamoError, NotAtomic, OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.extensions.transactions.attempt import (
    LockConflict,
    Outcomes,
    Transaction,
    TransactionAttempt,
)
from dynamo.node.extensions.transactions.batches import Batch, Pending
from dynamo.node.extensions.transactions.requests import PAUSE_S_MIN, StepRunner
from dynamo.node.extensions.transactions.slots import SlotPool
from dynamo.node.extensions.updates.request import AnyUpdateRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part
from dynamo.node.requests.sources import TASK_SOURCE

KEYS_MAX: Final = 1000
BYTES_MAX: Final = 16 * 2**20
"""The size limit for a transaction's operations, which one commit record must hold."""

EXTRA_S_PER_KEY: Final = 0.005
EXTRA_S_PER_BYTE: Final = 5e-7
"""A transaction writes everything several times, so a large one gets more than its timeout."""

LOCK_TIMEOUT_S_MIN: Final = 0.5
LOCK_TIMEOUT_S_PER_KEY: Final = 0.002
LOCK_TIMEOUT_S_PER_BYTE: Final = 1e-7
LOCK_TIMEOUT_S_MAX: Final = 3.0
"""Waiters abort an attempt after a time that grows with its size, and doubles with each abort."""

QUEUE_TIMEOUT_S_MIN: Final = 0.5
QUEUE_TIMEOUT_S_MAX: Final = 1.5
"""How long a running transaction holds up others on this node. They then compete for its locks.

The timeout starts at the maximum, and then follows the time that recent transactions have taken to
commit. Otherwise they would keep aborting each other whenever disks or nodes are slow.
"""

LINGER_S_MAX: Final = 0.025
"""The longest pause between two batches, in which the first one's clients can join the second."""

CONTENDED_S: Final = 2.0
"""How long after a conflict on a key new transactions lock that key first."""

_COMBINED_TIME_FRACTION: Final = 1 / 3  # the rest is left for running each transaction alone
_PREPARE_TIME_FRACTION: Final = 3 / 4  # the rest is left for committing and applying
_QUEUE_TIMEOUT_IN_COMMITS: Final = 3
_RELEASE_S: Final = 1.0
_REMEMBERED_KEYS_MAX: Final = 1024
_FIRST_KEYS_MAX: Final = 4

_METRICS: Final = {
    "transactions_completed": "transactions on several keys that took effect",
    "transactions_failed": "transactions that ended with an error",
    "transactions_combined": "transactions that ran together with others on the same keys",
    "transaction_conflicts": "attempts of transactions that were repeated after a conflict",
}


class TransactionDriver(Part):
    """Runs transactions on the keys of ordered buckets."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, steps: StepRunner, slots: SlotPool
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._steps = steps
        self._slots = slots
        self._bytes_max = min(BYTES_MAX, ctx.config.siblings_bytes_max // 2)
        self._waiting: list[Pending] = []  # bounded by admission control
        self._holders: dict[Key, Batch] = {}
        self._conflicts_s: dict[Key, float] = {}
        self._counts = Counter[str]()
        self._queue_timeout_s = QUEUE_TIMEOUT_S_MAX

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric(name, meaning, lambda name=name: self._counts[name])  # type: ignore[misc]
            for name, meaning in _METRICS.items()
        ]

    async def run(self, transaction: Transaction, timeout_s: float) -> Outcomes | None:
        """Run a transaction. Returns each key's outcomes, or None if a condition has failed.

        If the caller is cancelled, the transaction still either commits or releases its locks.

        Raises:
            NotAtomic: it is too large, or a key holds a plain object. It had no effect.
            RequestError: unless the error is `definite`, all of its writes take effect or none.
        """
        self._view.require_level(TRANSACTIONS_LEVEL, "a transaction on several keys")
        operations = transaction.operations
        if len(operations) > KEYS_MAX:
            raise NotAtomic(f"a transaction can use at most {KEYS_MAX} keys, got {len(operations)}")
        written = transaction.written_keys()
        size_bytes = sum([len(key.key) + len(pack(operations[key])) for key in written])
        if size_bytes > self._bytes_max:
            raise NotAtomic(
                f"a transaction can write at most {self._bytes_max} bytes, got {size_bytes}"
            )
        timeout_s += EXTRA_S_PER_KEY * len(operations) + EXTRA_S_PER_BYTE * size_bytes
        now_s = self._ctx.clock_s()
        done: asyncio.Future[Outcomes | None] = self._ctx.loop.create_future()
        request = Pending(transaction, written, size_bytes, now_s, now_s + timeout_s, done)
        try:
            if transaction.prechecks and await self._has_lost_race(request):
                return None
            if self.is_busy(written):
                self._enqueue(request)
            else:
                self._start_alone(request)
            return await done
        except DynamoError:
            self._counts["transactions_failed"] += 1
            raise
        finally:
            del done, request  # the error's traceback would form a cycle with them

    def is_busy(self, keys: Iterable[Key]) -> bool:
        """Whether a transaction that this node drives is writing any of these keys."""
        return not self._holders.keys().isdisjoint(keys)

    async def _has_lost_race(self, request: Pending) -> bool:
        """Wait for this node's rivals of a transaction, and run its prechecks after each one."""
        transaction = request.transaction
        prechecks = transaction.prechecks
        until_s = (request.queued_s + request.deadline_s) / 2
        changed: list[Key] = []

        def record(key: Key, update: AnyUpdateRequest) -> None:
            if update.results[0].refusal is Refusal.CHANGED:
                changed.append(key)

        has_rival = self.is_busy(prechecks) or bool(self.recently_contended(prechecks))
        while has_rival and not changed and self._ctx.clock_s() < until_s:
            if holder := next(filter(None, map(self._holders.get, prechecks)), None):
                await holder.has_released_keys.wait()  # within the queue timeout
            if await self._steps.run_all(
                prechecks, lambda key: self._steps.update(key, prechecks[key], until_s), record
            ):
                break  # the attempt meets the same error, and handles it
            has_rival = self.is_busy(prechecks)
        for key in changed:
            transaction.on_changed(key)
        return bool(changed)

    def _enqueue(self, request: Pending) -> None:
        self._waiting.append(request)
        holder = next(self._holders[key] for key in request.written if key in self._holders)
        if holder.awaited_count:
            holder.awaited_count -= 1
            if not holder.awaited_count:
                self._let_others_start(holder)

    def _start_alone(self, request: Pending) -> None:
        batch = Batch()
        batch.add(request)
        self._start(batch)

    def _start(self, batch: Batch) -> None:
        try:
            self._ctx.tasks.spawn(self._run_batch(batch), "transaction")
        except DynamoError as error:
            batch.fail(error)
            self._let_others_start(batch)
        else:
            self._holders.update(dict.fromkeys(batch.written, batch))

    def _let_others_start(self, ended: Batch) -> None:
        """Start the waiting transactions whose keys are free, combining those that share any."""
        for key in ended.written:
            if self._holders.get(key) is ended:
                del self._holders[key]
        ended.has_released_keys.set()
        waiting = self._waiting
        self._waiting = []
        batches: dict[Key, Batch] = {}
        overdue_s = self._ctx.clock_s() - self._queue_timeout_s - QUEUE_TIMEOUT_S_MIN
        for request in waiting:
            if request.done.done():
                continue
            is_overdue = request.queued_s < overdue_s
            if self.is_busy(request.written) and not is_overdue:
                self._waiting.append(request)
                continue
            batch = next((batches[key] for key in request.written if key in batches), Batch())
            if not batch.add(request):
                if not is_overdue:
                    self._waiting.append(request)
                    continue
                (batch := Batch()).add(request)
            batches.update(dict.fromkeys(request.written, batch))
            if len(batch.requests) == 1:
                self._ctx.loop.call_soon(self._start, batch)
        self._holders.update(batches)

    async def _run_batch(self, batch: Batch) -> None:
        TASK_SOURCE.set(batch.requests[0].source)
        timer = self._ctx.loop.call_later(self._queue_timeout_s, self._let_others_start, batch)
        try:
            await self._retry_until_decided(batch)
        finally:
            timer.cancel()
            if not all(request.done.done() for request in batch.requests):
                batch.fail(OutcomeUnknown("the transaction was interrupted"))
            if batch.awaited_count is None:
                self._let_others_start(batch)

    async def _retry_until_decided(self, batch: Batch) -> None:
        clock_s = self._ctx.clock_s
        transaction = batch.as_transaction()
        written = batch.written
        deadline_s = min(request.deadline_s for request in batch.requests)
        fraction = _COMBINED_TIME_FRACTION if len(batch.requests) > 1 else _PREPARE_TIME_FRACTION
        until_s = clock_s() + fraction * (deadline_s - clock_s())
        until_s = min(
            until_s, *(each.queued_s + each.transaction.prepare_s_max for each in batch.requests)
        )
        contended = set(self.recently_contended(written))
        if contended and transaction.prechecks:  # rivals must all begin with the same key
            contended.add(min(written))
        lock_timeout_s = LOCK_TIMEOUT_S_MIN + LOCK_TIMEOUT_S_PER_KEY * batch.key_count
        lock_timeout_s += LOCK_TIMEOUT_S_PER_BYTE * batch.size_bytes
        reason = "other transactions hold its keys"
        locks_all = False
        while clock_s() < until_s:
            attempt = TransactionAttempt(
                self._ctx, self._view, self._steps, self._slots, transaction, until_s
            )
            is_prepared = False
            try:
                lock_timeout_s = min(lock_timeout_s, LOCK_TIMEOUT_S_MAX)
                is_prepared = await attempt.prepare(
                    written, contended, lock_timeout_s, locks_all=locks_all
                )
                if is_prepared:
                    await attempt.commit(deadline_s, self._early_answers(batch, attempt))
                    self._adjust_queue_timeout(clock_s() - attempt.began_s)
                    self._counts["transactions_completed"] += len(batch.requests)
                    if len(batch.requests) > 1:
                        self._counts["transactions_combined"] += len(batch.requests)
                batch.succeed(attempt.outcomes if is_prepared else None)
                return
            except LockConflict as conflict:
                self._counts["transaction_conflicts"] += 1
                locks_all |= attempt.has_locked_stale
                if not conflict.keys:
                    lock_timeout_s *= 2
                else:
                    # Transactions on the same keys then all queue for the first of them.
                    contended.update(conflict.keys[:_FIRST_KEYS_MAX], [min(transaction.operations)])
                    if written:
                        self.remember_conflict(conflict.keys[0])
            except DynamoError as error:
                if is_prepared or error.definite:
                    self._fail_or_split(batch, error.with_traceback(None))
                    return
                reason = str(error)  # a lock may have been taken, but nothing can commit
                await asyncio.sleep(PAUSE_S_MIN)
            finally:
                if not _is_cancelled():
                    await attempt.release(clock_s() + _RELEASE_S)
        error_text = f"the transaction timed out: {reason}"
        self._fail_or_split(batch, DeadlineExceeded(error_text, definite=True))

    def _adjust_queue_timeout(self, commit_s: float) -> None:
        wanted_s = max(_QUEUE_TIMEOUT_IN_COMMITS * commit_s, self._queue_timeout_s / 2)
        self._queue_timeout_s = min(max(wanted_s, QUEUE_TIMEOUT_S_MIN), QUEUE_TIMEOUT_S_MAX)

    def _early_answers(
        self, batch: Batch, attempt: TransactionAttempt
    ) -> Callable[[Key, object], None]:
        """A callback that answers each combined transaction as soon as its own keys are applied.

        The next batch then waits briefly for these clients. Otherwise they would split into two
        groups that take turns, which halves the throughput.
        """
        applied: set[Key] = set()

        def on_applied(key: Key, _request: object) -> None:
            if len(batch.requests) == 1:
                return
            applied.add(key)
            if batch.succeed(attempt.outcomes, applied) and batch.awaited_count is None:
                batch.awaited_count = len(batch.requests)
                linger_s = min((self._ctx.clock_s() - attempt.began_s) / 2, LINGER_S_MAX)
                self._ctx.loop.call_later(linger_s, self._let_others_start, batch)

        return on_applied

    def _fail_or_split(self, batch: Batch, error: DynamoError) -> None:
        if len(batch.requests) == 1 or not error.definite:
            batch.fail(error)
            return
        for key in batch.written:
            if self._holders.get(key) is batch:
                del self._holders[key]
        requests = batch.requests
        batch.requests = []
        for request in requests:
            self._start_alone(request)

    def recently_contended(self, keys: Iterable[Key]) -> list[Key]:
        """The first few of these keys, in key order, that have recently caused a conflict."""
        since_s = self._ctx.clock_s() - CONTENDED_S
        recent = [key for key in keys if self._conflicts_s.get(key, since_s) > since_s]
        return sorted(recent)[:_FIRST_KEYS_MAX]

    def remember_conflict(self, key: Key) -> None:
        """Record that transactions compete for a key."""
        if len(self._conflicts_s) >= _REMEMBERED_KEYS_MAX:
            self._conflicts_s.clear()
        self._conflicts_s[key] = self._ctx.clock_s()


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
