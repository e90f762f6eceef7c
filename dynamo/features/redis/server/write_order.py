"""Keeps a connection's commands in order, unless their database has `independent_keys`.

Batches run one after another, and the commands on one key run in order within a batch. So it is
enough to end a batch before a command that would run beside a write of another key:

    GET a, GET b | SET c 1, INCR c, GET c | SET d 1 | GET a, MGET b c

Plain reads share a batch, because `../api/read_order.py` orders them. Read-only scripts and the
reads of a watched key run as updates, so they end a batch as writes do.

As in Redis, each command succeeds or fails by itself. Many clients share one connection among
unrelated callers, so a failure says nothing about the commands that follow it.
"""

from msgspec import Struct, field

from dynamo.core.datatypes.operations import ReadKey, changes_key
from dynamo.core.ids import Key
from dynamo.features.redis.rules.command import CommandPlan


class BatchFootprint(Struct):
    """The keys that the commands of one batch use, and whether any is more than a read."""

    _keys: set[Key] = field(default_factory=set)
    _has_update: bool = False
    _has_message: bool = False
    _has_program: bool = False

    def admit(self, plan: CommandPlan, *, may_publish: bool) -> bool:
        """Add a command, unless it must wait until the batch has ended. Returns whether it did."""
        keys = self._keys
        is_first = not keys
        if self._has_program or plan.program is not None:  # its keys and messages are unknown
            is_alone = is_first and not (self._has_program or self._has_message)
            self._has_program = True
            return is_alone
        is_write = False
        for key, operation in plan.steps:
            keys.add(key)
            if type(operation) is not ReadKey:
                self._has_update = True
                is_write = is_write or changes_key(operation)
        if is_write and self._has_message:  # messages are sent after the batch's writes
            return False
        if may_publish and self._has_update:  # a failed write aborts the messages of its batch
            return False
        self._has_message |= may_publish
        return is_first or not (plan.steps and self._has_update and len(keys) > 1)
