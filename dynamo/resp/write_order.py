"""Keeps a connection's commands in order, unless their database has `independent_keys`.

Batches run one after another, and the commands on one key run in order within a batch. So it is
enough to end a batch before a command that would run beside a write of another key:

    GET a, GET b | SET c 1, INCR c, GET c | SET d 1 | GET a, MGET b c

Plain reads share a batch, because `api/read_order.py` orders them. Read-only scripts and the reads
of a watched key run as updates, so they end a batch as writes do.

A write that fails must not be overtaken either: after `SET data` has failed, or may still take
effect, `SET ready` must not run. So the rest of the pipeline's writes are refused. Its reads run.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct, field

from dynamo.core.commands.command import CommandPlan
from dynamo.core.datatypes.operations import CheckVersion, Operation, ReadKey, Script
from dynamo.core.ids import Key

QUIET_S: Final = 0.02
"""How long a failed pipeline's last reply is held back, in case more commands are in flight."""

QUIET_WAITS_MAX: Final = 5
"""Ends a failed pipeline on a connection that many threads share, and that is never quiet."""

_STORE_FAILURES: Final = (b"TRYAGAIN", b"OOM", b"UNSUPPORTED", b"ERR outcome unknown")


class BatchFootprint(Struct):
    """The keys that the commands of one batch use, and whether any is more than a read."""

    _keys: set[Key] = field(default_factory=set)
    _has_update: bool = False
    _has_message: bool = False

    def admit(self, plan: CommandPlan, *, may_publish: bool) -> bool:
        """Add a command, unless it must wait until the batch has ended. Returns whether it did."""
        keys = self._keys
        is_first = not keys
        is_write = False
        for key, operation in plan.steps:
            keys.add(key)
            if type(operation) is not ReadKey:
                self._has_update = True
                is_write = is_write or changes_key(operation)
        if is_write and self._has_message:  # messages are sent after the batch's writes
            return False
        self._has_message |= may_publish
        return is_first or not (plan.steps and self._has_update and len(keys) > 1)


class FailedPipeline:
    """Finds the end of a pipeline in which a write has failed.

    The protocol does not mark that end. A command certainly belongs to the pipeline if it arrives
    before the client has all earlier replies. So the pipeline ends when no input is left, and none
    arrives while the last reply is held back.
    """

    def __init__(self) -> None:
        self._waits = 0

    async def has_ended(
        self, has_input: Callable[[], bool], resume_reading: Callable[[], Awaitable[None]]
    ) -> bool:
        """Whether the batch that is about to be answered is the pipeline's last."""
        if not has_input() and self._waits < QUIET_WAITS_MAX:
            self._waits += 1
            await resume_reading()
            await asyncio.sleep(QUIET_S)
        return not has_input()


def changes_key(operation: Operation) -> bool:
    """Whether an operation may change its key."""
    if type(operation) is Script:
        return not operation.is_read_only
    return not isinstance(operation, ReadKey | CheckVersion)


def changes_keys(plan: CommandPlan) -> bool:
    """Whether a command may change any key."""
    return any(changes_key(operation) for _, operation in plan.steps)


def is_store_failure(error: bytes) -> bool:
    """Whether Redis would not have returned this error. Its own errors do not stop a pipeline."""
    return error.startswith(_STORE_FAILURES)
