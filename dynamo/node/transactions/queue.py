"""Accepts this node's transactions, and makes those that write the same key take turns.

Transactions that have waited for the same keys then run as one (`batches.py`).
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from dynamo.core.datatypes.operations import Refusal
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import Key
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import DynamoError, NotAtomic, OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.part import Part
from dynamo.node.requests.sources import TASK_SOURCE
from dynamo.node.transactions.attempt import Outcomes, Transaction, TransactionAttempt
from dynamo.node.transactions.batches import Batch, Pending
from dynamo.node.transactions.driver import TransactionDriver
from dynamo.node.transactions.requests import StepRunner
from dynamo.node.updates.request import AnyUpdateRequest

KEYS_MAX: Final = 2**14
"""The most keys that a transaction may write. Only the size of its request limits its reads."""

BYTES_MAX: Final = 16 * 2**20
"""The size limit for a transaction's writes."""

QUEUE_S_MAX: Final = 1.5
"""After this time in the queue, or behind one batch, transactions compete for the locks instead.

The batch may be waiting for a key that they do not need.
"""

LINGER_S_MAX: Final = 0.025
"""The longest pause between two batches, in which the first one's clients can join the second."""

_METRICS: Final = {
    "transactions_completed": "transactions on several keys that took effect",
    "transactions_failed": "transactions that ended with an error",
    "transactions_combined": "transactions that ran together with others on the same keys",
}


class TransactionQueue(Part):
    """Runs transactions on the keys of ordered buckets."""

    def __init__(self, ctx: NodeContext, steps: StepRunner, driver: TransactionDriver) -> None:
        self._ctx = ctx
        self._steps = steps
        self._driver = driver
        self._bytes_max = min(BYTES_MAX, ctx.config.siblings_bytes_max // 2)
        self._waiting: list[Pending] = []  # bounded by admission control
        self._holders: dict[Key, Batch] = {}
        self._counts = Counter[str]()

    def metrics(self) -> Sequence[Metric]:
        conflicts = "attempts of transactions that were repeated after a conflict"
        return [
            *(
                CounterMetric(name, meaning, partial(self._counts.__getitem__, name))
                for name, meaning in _METRICS.items()
            ),
            CounterMetric("transaction_conflicts", conflicts, lambda: self._driver.conflict_count),
        ]

    async def run(self, transaction: Transaction, timeout_s: float) -> Outcomes | None:
        """Run a transaction. Returns each key's outcomes, or None if a condition has failed.

        If the caller is cancelled, the transaction still either commits or releases its locks.

        Raises:
            NotAtomic: it is too large, or a key holds a plain object. It had no effect.
            RequestError: unless the error is `definite`, all of its writes take effect or none.
        """
        operations = transaction.operations
        written = transaction.written_keys()
        if len(written) > KEYS_MAX:
            raise NotAtomic(f"a transaction can write at most {KEYS_MAX} keys, got {len(written)}")
        size_bytes = sum([len(key.key) + len(pack(operations[key])) for key in written])
        if size_bytes > self._bytes_max:
            raise NotAtomic(
                f"a transaction can write at most {self._bytes_max} bytes, got {size_bytes}"
            )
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
        prechecks = request.transaction.prechecks
        clock_s = self._ctx.clock_s
        until_s = (request.queued_s + request.deadline_s) / 2
        changed: list[Key] = []

        def record(key: Key, update: AnyUpdateRequest) -> None:
            if update.results[0].refusal is Refusal.CHANGED:
                changed.append(key)

        has_rival = self.is_busy(prechecks) or bool(self._driver.recently_contended(prechecks))
        while has_rival and not changed and clock_s() < until_s:
            if holder := next(filter(None, map(self._holders.get, prechecks)), None):
                await holder.has_released_keys.wait()  # within `QUEUE_S_MAX`
            if await self._steps.run_all(
                prechecks, lambda key: self._steps.update(key, prechecks[key], until_s), record
            ):
                break  # the attempt meets the same error, and handles it
            has_rival = self.is_busy(prechecks)
        for key in changed:
            request.transaction.on_changed(key)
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
        overdue_s = self._ctx.clock_s() - QUEUE_S_MAX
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
        timer = self._ctx.loop.call_later(QUEUE_S_MAX, self._let_others_start, batch)
        try:
            if await self._driver.run(batch, partial(self._answer_early, batch, set())):
                self._counts["transactions_completed"] += len(batch.requests)
                if len(batch.requests) > 1:
                    self._counts["transactions_combined"] += len(batch.requests)
            for request in batch.unanswered():
                self._start_alone(request)
        except BaseException:
            batch.fail(OutcomeUnknown("the transaction was interrupted"))
            raise
        finally:
            timer.cancel()
            if batch.awaited_count is None:
                self._let_others_start(batch)

    def _answer_early(
        self, batch: Batch, applied: set[Key], attempt: TransactionAttempt, key: Key
    ) -> None:
        """Answer each combined transaction as soon as its own keys are applied.

        The next batch then waits briefly for these clients. Otherwise they would split into two
        groups that take turns, which halves the throughput.
        """
        if len(batch.requests) == 1:
            return
        applied.add(key)
        if batch.succeed(attempt.outcomes, applied) and batch.awaited_count is None:
            batch.awaited_count = len(batch.requests)
            linger_s = min((self._ctx.clock_s() - attempt.began_s) / 2, LINGER_S_MAX)
            self._ctx.loop.call_later(linger_s, self._let_others_start, batch)
