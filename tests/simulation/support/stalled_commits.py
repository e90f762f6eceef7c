"""Stops the driver of a transaction between two of its steps."""

import asyncio

from dynamo.node.transactions.attempt import TransactionAttempt


def stall_next_commit(monkeypatch, *, has_committed):
    """Stop the next transaction just before or after its commit.

    Returns an event that is set once it has stopped, and one that lets it continue.
    """
    write_record = TransactionAttempt.write_record
    has_stopped = asyncio.Event()
    may_continue = asyncio.Event()

    async def stall(*arguments):
        monkeypatch.setattr(TransactionAttempt, "write_record", write_record)
        result = await write_record(*arguments) if has_committed else None
        has_stopped.set()
        await may_continue.wait()
        return result or await write_record(*arguments)

    monkeypatch.setattr(TransactionAttempt, "write_record", stall)
    return has_stopped, may_continue


def stall_next_step(monkeypatch, name):
    """Stop the next transaction before a method of its attempt. Returns the same two events."""
    step = getattr(TransactionAttempt, name)
    has_stopped = asyncio.Event()
    may_continue = asyncio.Event()

    async def stall(*arguments, **options):
        monkeypatch.setattr(TransactionAttempt, name, step)
        has_stopped.set()
        await may_continue.wait()
        return await step(*arguments, **options)

    monkeypatch.setattr(TransactionAttempt, name, stall)
    return has_stopped, may_continue
