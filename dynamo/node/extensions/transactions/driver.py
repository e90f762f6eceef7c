"""Runs the transactions of this node's clients: queues, combines and retries them.

A key admits one transaction at a time. So a transaction waits while another one of this node writes
any of its keys, and those that have waited for the same keys then run as one. Each key's operations
are concatenated in order of arrival, which has the effect of running them one after another. After
an error without effect, each runs alone, so none fails because of another client's keys.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dynamo.core.cluster.levels import TRANSACTIONS_LEVEL
from dynamo.core.datatypes.operations import Operation, Script, can_be_grouped, changes_key
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import Key
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import DeadlineExceeded, DynamoError, NotAtomic, NotReady, OutcomeUnknown
from dynamo.node.context import NodeContext
from dynamo.node.extensions.transactions.attempt import (
    Attempt,
    Conflict,
    Outcomes,
    Transaction,
)
from dynamo.node.extensions.transactions.requests import PAUSE_S_MIN, StepRunner
from dynamo.node.extensions.transactions.slots import SlotPool
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part
from dynamo.node.requests.sources import TASK_SOURCE, RequestSource

KEYS_MAX: Final = 1000
BYTES_MAX: Final = 16 * 2**20
"""The size limit for a transaction's operations, which one commit record must hold."""

PATIENCE_S_MIN: Final = 0.5
PATIENCE_S_PER_KEY: Final = 0.002
PATIENCE_S_PER_BYTE: Final = 1e-7
PATIENCE_S_MAX: Final = 3.0
"""Waiters abort an attempt after a time that grows with its size, and doubles with each abort."""

QUEUED_S_MAX: Final = 0.5
"""How long a running transaction holds up others on this node. They then compete for its locks."""

CONTENDED_S: Final = 2.0
"""How long after a conflict on a key new transactions lock that key first."""

_COMBINED_COUNT_MAX: Final = 64
_COMBINED_KEYS_MAX: Final = 256
_COMBINED_BYTES_MAX: Final = 2**18
_COMBINED_TIME_FRACTION: Final = 1 / 3  # the rest is left for running each transaction alone
_PREPARE_TIME_FRACTION: Final = 3 / 4  # the rest is left for committing and applying
_RELEASE_S: Final = 1.0
_REMEMBERED_KEYS_MAX: Final = 1024
_FIRST_KEYS_MAX: Final = 4

_METRICS: Final = {
    "transactions_completed": "transactions on several keys that took effect",
    "transactions_failed": "transactions that ended with an error",
    "transactions_combined": "transactions that ran together with others on the same keys",
    "transaction_conflicts": "attempts of transactions that were repeated after a conflict",
}


@dataclass(slots=True, eq=False)
class _Request:
    """One client's transaction."""

    transaction: Transaction
    written: list[Key]
    size_bytes: int
    queued_s: float
    deadline_s: float
    done: asyncio.Future[Outcomes | None]
    source: RequestSource | None = field(default_factory=TASK_SOURCE.get)

    def require_wanted(self) -> None:
        if self.done.done():
            raise NotReady("the client has disconnected")
        self.transaction.require_wanted()

    def reserve(self, size_bytes: int) -> None:
        if not self.done.done():
            self.transaction.reserve(size_bytes)

    @property
    def can_be_combined(self) -> bool:
        return self.transaction.decide is None and all(
            can_be_grouped(operations) and Script not in map(type, operations)
            for operations in self.transaction.operations.values()
        )


@dataclass(slots=True, eq=False)
class _Batch:
    """Transactions that run as one."""

    requests: list[_Request] = field(default_factory=list)
    key_count: int = 0
    size_bytes: int = 0

    def add(self, request: _Request) -> bool:
        """Add a transaction if the batch is empty, or it fits. Returns whether it did."""
        key_count = self.key_count + len(request.transaction.operations)
        size_bytes = self.size_bytes + request.size_bytes
        if self.requests and not (
            len(self.requests) < _COMBINED_COUNT_MAX
            and key_count <= _COMBINED_KEYS_MAX
            and size_bytes <= _COMBINED_BYTES_MAX
            and request.can_be_combined
            and self.requests[0].can_be_combined
        ):
            return False
        self.requests.append(request)
        self.key_count = key_count
        self.size_bytes = size_bytes
        return True

    @property
    def written(self) -> list[Key]:
        return list(dict.fromkeys(key for request in self.requests for key in request.written))

    def as_transaction(self) -> Transaction:
        operations: dict[Key, list[Operation]] = {}
        for request in self.requests:
            for key, some in request.transaction.operations.items():
                operations.setdefault(key, []).extend(some)
        first = self.requests[0]
        return replace(
            first.transaction,
            operations=operations,
            reserve=first.reserve,
            require_wanted=self._require_wanted,
        )

    def _require_wanted(self) -> None:
        for request in self.requests:
            request.require_wanted()

    def succeed(self, outcomes: Outcomes | None) -> None:
        """Give each transaction its part of the outcomes."""
        starts = Counter[Key]()
        for request in self.requests:
            own = outcomes
            if outcomes is not None and len(self.requests) > 1:
                own = {}
                for key, operations in request.transaction.operations.items():
                    own[key] = outcomes[key][starts[key] : starts[key] + len(operations)]
                    starts[key] += len(operations)
            if not request.done.done():
                request.done.set_result(own)

    def fail(self, error: DynamoError) -> None:
        for request in self.requests:
            if not request.done.done():
                request.done.set_exception(copy(error))  # callers modify the error that they get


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
        self._waiting: list[_Request] = []  # bounded by admission control
        self._holders: dict[Key, _Batch] = {}
        self._conflicts_s: dict[Key, float] = {}
        self._counts = Counter[str]()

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
        written = [
            key
            for key, some in operations.items()
            if transaction.decide is not None or any(map(changes_key, some))
        ]
        size_bytes = sum([len(key.key) + len(pack(operations[key])) for key in written])
        if size_bytes > self._bytes_max:
            raise NotAtomic(
                f"a transaction can write at most {self._bytes_max} bytes, got {size_bytes}"
            )
        now_s = self._ctx.clock_s()
        done: asyncio.Future[Outcomes | None] = self._ctx.loop.create_future()
        request = _Request(transaction, written, size_bytes, now_s, now_s + timeout_s, done)
        if self._holders.keys().isdisjoint(written):
            self._start_alone(request)
        else:
            self._waiting.append(request)
        try:
            return await done
        except DynamoError:
            self._counts["transactions_failed"] += 1
            raise
        finally:
            del done, request  # the error's traceback would form a cycle with them

    def _start_alone(self, request: _Request) -> None:
        batch = _Batch()
        batch.add(request)
        self._start(batch)

    def _start(self, batch: _Batch) -> None:
        try:
            self._ctx.tasks.spawn(self._run_batch(batch), "transaction")
        except DynamoError as error:
            batch.fail(error)
        else:
            self._holders.update(dict.fromkeys(batch.written, batch))

    def _let_others_start(self, ended: _Batch) -> None:
        """Start the waiting transactions whose keys are free, combining those that share any."""
        for key in ended.written:
            if self._holders.get(key) is ended:
                del self._holders[key]
        waiting = self._waiting
        self._waiting = []
        batches: dict[Key, _Batch] = {}
        overdue_s = self._ctx.clock_s() - 2 * QUEUED_S_MAX
        for request in waiting:
            if request.done.done():
                continue
            is_overdue = request.queued_s < overdue_s
            if not (is_overdue or self._holders.keys().isdisjoint(request.written)):
                self._waiting.append(request)
                continue
            batch = next((batches[key] for key in request.written if key in batches), _Batch())
            if not batch.add(request):
                if not is_overdue:
                    self._waiting.append(request)
                    continue
                (batch := _Batch()).add(request)
            batches.update(dict.fromkeys(request.written, batch))
            if len(batch.requests) == 1:
                self._ctx.loop.call_soon(self._start, batch)
        self._holders.update(batches)

    async def _run_batch(self, batch: _Batch) -> None:
        TASK_SOURCE.set(batch.requests[0].source)
        timer = self._ctx.loop.call_later(QUEUED_S_MAX, self._let_others_start, batch)
        try:
            await self._retry_until_decided(batch)
        finally:
            timer.cancel()
            if not all(request.done.done() for request in batch.requests):
                batch.fail(OutcomeUnknown("the transaction was interrupted"))
            self._let_others_start(batch)

    async def _retry_until_decided(self, batch: _Batch) -> None:
        clock_s = self._ctx.clock_s
        transaction = batch.as_transaction()
        written = batch.written
        deadline_s = min(request.deadline_s for request in batch.requests)
        fraction = _COMBINED_TIME_FRACTION if len(batch.requests) > 1 else _PREPARE_TIME_FRACTION
        until_s = clock_s() + fraction * (deadline_s - clock_s())
        contended = self._recently_contended(written)
        patience_s = PATIENCE_S_MIN + PATIENCE_S_PER_KEY * batch.key_count
        patience_s += PATIENCE_S_PER_BYTE * batch.size_bytes
        reason = "other transactions hold its keys"
        while clock_s() < until_s:
            attempt = Attempt(self._ctx, self._view, self._steps, self._slots, transaction, until_s)
            is_prepared = False
            try:
                patience_s = min(patience_s, PATIENCE_S_MAX)
                if is_prepared := await attempt.prepare(written, contended, patience_s):
                    await attempt.commit(deadline_s)
                    self._counts["transactions_completed"] += len(batch.requests)
                    if len(batch.requests) > 1:
                        self._counts["transactions_combined"] += len(batch.requests)
                batch.succeed(attempt.outcomes if is_prepared else None)
                return
            except Conflict as conflict:
                self._counts["transaction_conflicts"] += 1
                if conflict.key is None:
                    patience_s *= 2
                else:
                    contended.add(conflict.key)
                    self._remember_conflict(conflict.key)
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

    def _fail_or_split(self, batch: _Batch, error: DynamoError) -> None:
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

    def _recently_contended(self, keys: Sequence[Key]) -> set[Key]:
        since_s = self._ctx.clock_s() - CONTENDED_S
        recent = [key for key in keys if self._conflicts_s.get(key, since_s) > since_s]
        return set(sorted(recent)[:_FIRST_KEYS_MAX])

    def _remember_conflict(self, key: Key) -> None:
        if len(self._conflicts_s) >= _REMEMBERED_KEYS_MAX:
            self._conflicts_s.clear()
        self._conflicts_s[key] = self._ctx.clock_s()


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
