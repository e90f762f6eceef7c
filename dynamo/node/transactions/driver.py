"""Repeats the attempts at a batch of transactions until one is decided, or no time is left."""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.operations import READ_KEY
from dynamo.core.ids import Key
from dynamo.errors import DynamoError, TimeoutWithCause
from dynamo.node.context import NodeContext
from dynamo.node.transactions.attempt import (
    AttemptServices,
    LockConflict,
    TransactionAttempt,
)
from dynamo.node.transactions.batches import Batch
from dynamo.node.transactions.requests import PAUSE_S_MIN

CONTENDED_S: Final = 2.0
"""How long after a conflict on a key new transactions lock that key first."""

_REMEMBERED_KEYS_MAX: Final = 1024
_FIRST_KEYS_MAX: Final = 4


class TransactionDriver:
    """Retries transactions, and remembers the keys that have made that necessary.

    Attributes:
        conflict_count: how many attempts have ended with a conflict.
    """

    def __init__(self, ctx: NodeContext, services: AttemptServices) -> None:
        self.conflict_count = 0
        self._clock_s = ctx.clock_s
        self._services = services
        self._conflicts_s: dict[Key, float] = {}

    async def run(
        self, batch: Batch, on_applied: Callable[[TransactionAttempt, Key], None]
    ) -> bool:
        """Give the batch its outcomes or its error. Returns whether it has taken effect."""
        transaction = batch.as_transaction()
        written = batch.written
        deadlines = batch.deadlines(self._clock_s())
        contended = set(self.recently_contended(written))
        if contended and transaction.prechecks:  # rivals must all begin with the same key
            contended.add(min(written))
        reason = "other transactions hold its keys"
        locks_all = False
        while self._clock_s() < deadlines.waits_until_s:
            attempt = TransactionAttempt(self._services, transaction, deadlines, batch.size_bytes)
            is_prepared = False
            try:
                with self._services.liveness.answering(attempt.id, attempt.is_progressing):
                    is_prepared = await attempt.prepare(written, contended, locks_all=locks_all)
                    if is_prepared:
                        await attempt.commit(partial(on_applied, attempt))
                batch.succeed(attempt.outcomes if is_prepared else None)
                return is_prepared
            except LockConflict as conflict:
                self.conflict_count += 1
                reason = conflict.reason
                locks_all |= attempt.has_locked_stale
                if transaction.decide is not None:  # the next attempt begins with the known keys
                    found = dict.fromkeys(attempt.operations, (READ_KEY,))
                    operations = found | dict(transaction.operations)
                    transaction = replace(transaction, operations=operations)
                if conflict.keys:
                    # Transactions on the same keys then all queue for the first of them.
                    contended.update(conflict.keys[:_FIRST_KEYS_MAX], [min(transaction.operations)])
                    if written:
                        self.remember_conflict(conflict.keys[0])
            except DynamoError as error:
                if is_prepared or error.definite:
                    batch.fail_unless_separable(error.with_traceback(None))
                    return False
                reason = str(error)  # a lock may have been taken, but nothing can commit
                await asyncio.sleep(PAUSE_S_MIN)
            finally:
                if not _is_cancelled():
                    with self._services.liveness.answering(attempt.id, attempt.is_progressing):
                        await attempt.release()
        timed_out = TimeoutWithCause(f"the transaction timed out: {reason}", definite=True)
        batch.fail_unless_separable(timed_out)
        return False

    def recently_contended(self, keys: Iterable[Key]) -> list[Key]:
        """The first few of these keys, in key order, that have recently caused a conflict."""
        since_s = self._clock_s() - CONTENDED_S
        recent = [key for key in keys if self._conflicts_s.get(key, since_s) > since_s]
        return sorted(recent)[:_FIRST_KEYS_MAX]

    def remember_conflict(self, key: Key) -> None:
        """Record that transactions compete for a key."""
        if len(self._conflicts_s) >= _REMEMBERED_KEYS_MAX:
            self._conflicts_s.clear()
        self._conflicts_s[key] = self._clock_s()


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
