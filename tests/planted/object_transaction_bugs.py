"""Planted bugs in the rules that `POST /transactions` adds to those of `transaction_bugs.py`."""

import asyncio
from itertools import count

from msgspec.structs import replace

from dynamo.api import transactions
from dynamo.api.transactions import TransactionService
from dynamo.core import consistent_buckets
from dynamo.core.datatypes import locks
from dynamo.core.datatypes.operations import CheckObject, ReplaceObject
from dynamo.errors import DynamoError, OutcomeUnknown, Overloaded
from dynamo.features.watches.node.reporter import ChangeReporter
from dynamo.node.transactions.attempt import TransactionAttempt
from dynamo.node.transactions.requests import StepRunner
from dynamo.node.updates.late_attempts import LateAttemptGuard
from dynamo.node.updates.lock_guard import LockGuard
from tests.planted.replacing import replaced


def _with_decision(change):
    def wrong(decide):
        return lambda operations, results: change(decide(operations, results), operations)

    return replaced(transactions, "decide_transaction", wrong)


def failed_transaction_writes_its_other_keys():
    def change(decision, operations):
        passed = {
            key: (operation,)
            for at, (key, operation) in enumerate(operations.items())
            if type(operation) is ReplaceObject and at not in decision.failed
        }
        return decision._replace(writes=passed) if decision.failed else decision

    return _with_decision(change)


def every_fifth_commit_omits_a_write():
    """The lab finds this one on real nodes."""
    commits = count(1)

    def change(decision, _operations):
        if len(decision.writes) > 1 and next(commits) % 5 == 0:
            return decision._replace(writes=dict(list(decision.writes.items())[1:]))
        return decision

    return _with_decision(change)


def commit_is_not_recorded():
    """A copy of the request takes effect again, if its conditions hold again."""

    def change(decision, _operations):
        if decision.failed:
            return decision
        writes = {key: (replace(write, attempt=None),) for key, (write,) in decision.writes.items()}
        return decision._replace(writes=writes)

    return _with_decision(change)


def failure_is_not_recorded():
    """A copy of the request takes effect after the client has got a 412."""
    return _with_decision(
        lambda decision, _: decision._replace(writes={}) if decision.failed else decision
    )


def replay_reports_the_current_conditions():
    """The checks of a transaction have no ledger, so a retry finds that they no longer hold."""

    def wrong(decide):
        def decide_transaction(operations, results):
            failed = [at for at, result in enumerate(results) if result.mismatch is not None]
            return decide(operations, results)._replace(failed=failed)

        return decide_transaction

    return replaced(transactions, "decide_transaction", wrong)


def stale_failure_is_not_recorded():
    """A retry names the keys that have changed since the first attempt."""

    async def record_failure(_service, _operations, failed, _deadline_s):
        return failed

    return replaced(TransactionService, "_record_failure", lambda _: record_failure)


def stale_check_ends_a_retry():
    """The retry ends before it has found the result of an attempt that succeeded."""

    def wrong(check):
        return lambda key, operation: check(key, replace(operation, refuses_stale=True))

    return replaced(consistent_buckets._KeyInOrder, "check", wrong)


def copy_is_accepted_after_a_flush():
    """The flush has removed the record of its first result."""
    return replaced(LateAttemptGuard, "check", lambda _: lambda *_arguments, **_options: None)


def lock_erases_the_ledger():
    def wrong(encode):
        def with_stamp_and_version(value, stamp, version, ledger=b"", lock=b""):
            return encode(value, stamp, version, b"" if lock else ledger, lock)

        return with_stamp_and_version

    return replaced(consistent_buckets, "with_stamp_and_version", wrong)


def lock_changes_the_version():
    """The contexts of earlier reads become outdated, although the transaction has failed."""

    def wrong(write):
        def _write(key, value, version=None, covered=None):
            return write(key, value, None if key._lock else version, covered)

        return _write

    return replaced(consistent_buckets._KeyInOrder, "_write", wrong)


def lock_stores_the_new_value():
    """Queries and watches, which do not wait for locks, show a value that may never commit."""

    def wrong(right):
        def take_lock(state, update, context, apply, run):
            def apply_with_write(part, part_context, **options):
                if part_context.lock:
                    part = replace(part, operations=update.operations[1:])
                return apply(part, part_context, **options)

            return right(state, update, context, apply_with_write, run)

        return take_lock

    return replaced(locks, "take_lock", wrong)


def single_requests_ignore_locks():
    return replaced(LockGuard, "require_unlocked", lambda _: lambda *_arguments: None)


def checks_are_not_validated():
    def wrong(right):
        def is_unchanged(attempt, key, state):
            return type(attempt.operations[key][0]) is CheckObject or right(attempt, key, state)

        return is_unchanged

    return replaced(TransactionAttempt, "_is_unchanged", wrong)


def response_precedes_the_applies():
    """Reads wait for the locks, but a query misses the acknowledged transaction."""
    applying = set()

    def wrong(right):
        async def release(*arguments):
            applying.add(asyncio.create_task(right(*arguments)))
            return {}

        return release

    return replaced(StepRunner, "release", wrong)


def watches_are_not_told_of_transactions():
    """Either the lock or the apply must be reported, since a watch's read waits for the lock."""

    def wrong(right):
        locked = set()

        def on_stored(reporter, key, state):
            was_locked = (reporter, key) in locked
            locked.discard((reporter, key))
            if locks.without_locks(state) != state:
                locked.add((reporter, key))
            elif not was_locked:
                right(reporter, key, state)

        return on_stored

    return replaced(ChangeReporter, "_on_stored", wrong)


def _with_errors(change):
    def wrong(right):
        async def run(*arguments):
            try:
                return await right(*arguments)
            except DynamoError as error:
                raise change(error) from None

        return run

    return replaced(TransactionService, "run", wrong)


def no_failure_is_definite():
    return _with_errors(lambda error: OutcomeUnknown(str(error)))


def every_failure_is_definite():
    return _with_errors(lambda error: Overloaded(str(error)))
