"""Writes a *run* of consecutive plain SETs on one connection together.

A connection's writes take effect in order, so each would wait for the quorum and the disk commit of
the one before. A run keeps that order with a few round trips for all of them: it locks all its keys
as a transaction does, and then writes them. That writes each key twice, so a short run is cheaper
one at a time.

The client did not ask for atomicity, and each SET must succeed or fail by itself. So a run has no
commit record, and no key depends on the replicas of another. If it cannot lock all its keys, its
SETs run one at a time.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.waits import has_input_ended, wait_of
from dynamo.core.datatypes.operations import Operation, is_plain_set
from dynamo.core.ids import Key
from dynamo.errors import DynamoError, NotReady, OutcomeUnknown
from dynamo.features.redis.api.operations import Transaction
from dynamo.features.redis.rules.command import CommandPlan
from dynamo.features.redis.rules.replies import Reply
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient
from dynamo.features.redis.server.plans import REPLACED_BYTES_MAX, failure_reply

COMMANDS: Final = frozenset({"set", "setex", "psetex"})

KEYS_MIN: Final = 8
"""The fewest different keys for which a transaction is cheaper on an otherwise idle node."""

SETS_MAX: Final = 128
"""The longest run. A longer one is no cheaper per key, and its locks delay readers for longer."""

_LOAD_MEMORY_S: Final = 1.0

_SET_BYTES_MAX: Final = 32 * 1024
"""A run sends its values twice, which costs more for larger ones than it saves."""


def may_include(name: str, plan: CommandPlan, size_bytes: int) -> bool:
    """Whether a command may be part of a run."""
    is_small_set = name in COMMANDS and len(plan.steps) == 1 and size_bytes <= _SET_BYTES_MAX
    return is_small_set and is_plain_set(plan.steps[0][1])


def is_possible(client: RedisClient) -> bool:
    """Whether the client's database orders writes, and can do so with a transaction.

    Only linearizable reads wait for a lock. Others could see a later SET before an earlier one.
    """
    return (
        client.redis.operations.has_transactions(client.database)
        and client.redis.operations.can_fail_by_key
        and client.redis.databases.has_linearizable_reads(client.database)
        and not client.redis.databases.has_independent_keys(client.database)
    )


class RunThreshold:
    """The fewest different keys for which a transaction is cheaper at the node's recent load.

    Separate SETs become cheaper with each other request that shares their messages and commits.
    Such requests end in bursts, so the peak of the last `_LOAD_MEMORY_S` counts.
    """

    def __init__(self) -> None:
        self.key_count = KEYS_MIN
        self._expires_s = 0.0

    def update(self, in_flight: int, now_s: float) -> int:
        """Record the number of other requests in flight, and return the threshold."""
        key_count = KEYS_MIN * (1 + in_flight)
        if key_count >= self.key_count or now_s >= self._expires_s:
            self.key_count = key_count
            self._expires_s = now_s + _LOAD_MEMORY_S
        return self.key_count

    def is_reached_by(self, run: Sequence[CommandPlan]) -> bool:
        """Whether these SETs are cheaper as a transaction."""
        return len({plan.steps[0][0] for plan in run}) >= self.key_count


async def write(
    client: RedisClient, source: ClientSource, run: Sequence[CommandPlan], input_bytes: int
) -> list[Reply] | None:
    """Write the SETs, and return their replies; None if the transaction failed without effect."""
    operations: dict[Key, list[Operation]] = {}
    for plan in run:
        ((key, operation),) = plan.steps
        operations.setdefault(key, []).append(operation)
    clock_s = asyncio.get_running_loop().time
    stalled_since_s = clock_s() - (source.wait.stalled_s if source.wait else 0.0)

    def check_client() -> None:
        # A client that has left may have written newer values before the keys were locked.
        # Separate SETs can tell it from a half-closed connection, since their replies are sent.
        wait_of(source).record_stall(clock_s() - stalled_since_s)
        if has_input_ended(source):
            raise NotReady("the client has closed its connection")

    if has_input_ended(source):
        return None
    errors: dict[Key, DynamoError] = {}
    try:
        outcomes = await client.redis.operations.run_atomic(
            Transaction(
                operations, locked_bytes_max=REPLACED_BYTES_MAX, on_key_failed=errors.__setitem__
            ),
            TIMEOUT_S,
            client.memory,
            input_bytes,
            check_client,
        )
    except DynamoError as error:
        return None if error.definite else [failure_reply(client, error) for _ in run]
    if outcomes is None:
        return None
    rest = {key: iter(some) for key, some in outcomes.items()}
    return [
        failure_reply(client, OutcomeUnknown(str(errors[key])))
        if (key := plan.steps[0][0]) in errors
        else plan.render([next(rest[key])])
        for plan in run
    ]
