"""Planted bugs in transactions, for each rule in `dynamo/node/transactions/`."""

from itertools import count

from msgspec.structs import replace

from dynamo.core.datatypes import locks
from dynamo.core.datatypes.operations import Lock, SwapSlot
from dynamo.features.redis.api.replay import ProgramReplay
from dynamo.node.transactions.attempt import TransactionAttempt
from dynamo.node.transactions.resolver import LockResolver
from dynamo.node.transactions.slots import SlotPool
from dynamo.node.updates.lock_guard import LockGuard
from tests.planted.replacing import replaced


def lock_names_an_outdated_slot_version():
    """Rule 1. A waiter then removes the lock without aborting its attempt."""

    def wrong(right):
        def take_lock(state, update, *others):
            step, *operations = update.operations
            step = replace(step, lock=replace(step.lock, version=step.lock.version - 1))
            return right(state, replace(update, operations=(step, *operations)), *others)

        return take_lock

    return replaced(locks, "take_lock", wrong)


def trial_run_does_not_fix_random_choices():
    """Rule 2. SPOP replies with one member, and the apply removes another."""
    return replaced(locks, "repeatable_write", lambda _: lambda operation, _result: operation)


def locked_keys_are_not_validated():
    """Rule 3. A plain SET can slip between two locks."""

    def wrong(right):
        return lambda attempt, key, state: key in attempt._writes or right(attempt, key, state)

    return replaced(TransactionAttempt, "_is_unchanged", wrong)


def read_keys_are_not_validated():
    """Rule 3."""

    def wrong(right):
        return lambda attempt, key, state: key not in attempt._writes or right(attempt, key, state)

    return replaced(TransactionAttempt, "_is_unchanged", wrong)


def commit_is_unconditional():
    """Rule 4. An attempt commits although a waiter has aborted it."""

    def wrong(right):
        def swap_slot(state, step, *others):
            if step.expected_version is not None and step.new.writes:
                step = replace(step, expected_version=locks.slot_in(state).version)
            return right(state, step, *others)

        return swap_slot

    return replaced(locks, "swap_slot", wrong)


def apply_needs_no_lock():
    """Rule 5. A late apply repeats the writes, or follows the SET that has replaced its lock."""

    def wrong(right):
        def release_lock(state, held, update, context, apply):
            step = update.operations[0]
            if not (held or step.applies_own_writes):
                held = Lock(step.attempt_id, at_ms=context.now_ms)
            return right(state, held, update, context, apply)

        return release_lock

    return replaced(locks, "release_lock", wrong)


def apply_uses_the_current_time():
    """Rule 5. A value expires between the trial run and the apply."""

    def wrong(right):
        def release_lock(state, held, update, context, apply):
            held = held and replace(held, at_ms=context.now_ms)
            return right(state, held, update, context, apply)

        return release_lock

    return replaced(locks, "release_lock", wrong)


def every_fifth_apply_is_empty():
    """Rule 5. One key of a transaction is only unlocked. The lab finds this one on real nodes."""
    applies = count(1)

    def wrong(right):
        def release_lock(state, held, update, *others):
            if next(applies) % 5 == 0:
                update = replace(update, operations=update.operations[:1])
            return right(state, held, update, *others)

        return release_lock

    return replaced(locks, "release_lock", wrong)


def slot_is_reused_before_its_record_is_applied():
    """Rule 6. A waiter finds another record, and discards the writes of a committed transaction."""

    def wrong(right):
        async def write_record(attempt, slot, writes, until_s):
            state, has_record = await right(attempt, slot, writes, until_s)
            attempt._slots.put_back(slot._replace(version=state.version))
            return state, has_record

        return write_record

    return replaced(TransactionAttempt, "write_record", wrong)


def waiter_unlocks_without_aborting():
    """Rule 7. The waiter only reads the slot, so the attempt can still commit."""

    def wrong(right):
        def swap(slots, name, step, until_s):
            is_abort = step.expected_version is not None and not step.new.attempt_id
            return right(slots, name, SwapSlot(wanted=step.wanted) if is_abort else step, until_s)

        return swap

    return replaced(SlotPool, "swap", wrong)


def sweeper_applies_nothing():
    """Rule 7. A committed transaction stays invisible to listings until its keys are accessed."""

    async def finish(*_):
        pass

    return replaced(LockResolver, "_finish", lambda _: finish)


def plain_set_does_not_wait():
    """Rule 8. Frequent SETs starve transactions."""
    return replaced(LockGuard, "delay_plain_set", lambda _: lambda *_arguments: None)


def attempt_waits_for_locks_in_any_order():
    """Rule 9. Two attempts deadlock, until a waiter aborts one of them."""

    def wrong(right):
        return lambda attempt, keys, *, waits: right(attempt, keys, waits=True)

    return replaced(TransactionAttempt, "take_locks", wrong)


def program_ignores_changes_before_its_locks():
    """Rule 12. A move pushes the element that it has read, although it pops another."""

    def wrong(right):
        def decide(replay, asked, outcomes):
            is_decided = replay._decision.is_final
            return replay._decision if is_decided else right(replay, asked, outcomes)

        return decide

    return replaced(ProgramReplay, "decide", wrong)


def program_trusts_the_keys_that_it_only_reads():
    """Rule 12. Two scripts can each miss the other's write."""

    def wrong(right):
        def is_unchanged(attempt, key, state):
            is_trusted = attempt._transaction.decide and key not in attempt._writes
            return is_trusted or right(attempt, key, state)

        return is_unchanged

    return replaced(TransactionAttempt, "_is_unchanged", wrong)
