"""Runs the key operations (`CommandPlan`) of several commands as one batch, and renders replies."""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate, chain, groupby, repeat
from operator import call, itemgetter
from typing import Final

from msgspec.structs import replace

from dynamo.api.pipeline_order import PipelineOrder
from dynamo.core.datatypes.operations import (
    CheckVersion,
    Delete,
    Operation,
    Outcome,
    Script,
    changes_key,
    is_list_push,
)
from dynamo.core.ids import Bucket, Key
from dynamo.core.support.error_codes import CLIENT_ERRORS
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    NotAtomic,
    OutOfSpace,
    Overloaded,
    QuorumError,
    ScriptNeedsKeys,
)
from dynamo.features.redis.api.operations import (
    Done,
    Step,
    Transaction,
    combined_error_of,
    is_read,
)
from dynamo.features.redis.rules.command import (
    Atomicity,
    CommandPlan,
    KeyAccess,
    Planner,
    Program,
    Words,
)
from dynamo.features.redis.rules.replies import NO_ARRAY, Failure, LazyArray, Reply
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient
from dynamo.features.redis.server.failures import error_reply_for

REPLY_STEPS_MAX: Final = 2**22
"""The CPU limit for computing one reply, even a whole EXEC's, in steps of about 1 us."""

REPLACED_BYTES_MAX: Final = 32 * 2**20
"""A DEL runs key by key if it has large values, and all of them together exceed this size.

A lock rewrites its value, so a transaction would take much longer, and need more free space.
"""

_LARGE_BATCH_KEYS: Final = 1000
"""If a transaction on more keys runs out of time, its error suggests its size as the cause."""

_WITHOUT_ATOMICITY: Final = (
    "use smaller batches or, if they need not be atomic, set the database's property"
    " independent_keys"
)

_FEATURES: Final = {
    Atomicity.PREFERRED: "an atomic command on several keys",
    Atomicity.MULTI: "without the property independent_keys, a MULTI that writes several keys",
    Atomicity.WATCHED: "a MULTI that watches or writes several keys after WATCH",
    Atomicity.REQUIRED: "a command or script that reads one key and may write another",
}


async def run(
    client: RedisClient,
    plans: Sequence[CommandPlan],
    input_bytes: int | None = None,
    *,
    in_order: bool = False,
) -> Iterable[Reply]:
    """Run the plans, and render replies lazily. A plan's operations on a key form one update.

    A transaction runs by itself, after the plans before it.
    """
    parts = []
    start = 0
    for at, plan in enumerate(plans):
        if plan.program is not None or (len(plan.steps) > 1 and _needs_transaction(client, plan)):
            parts.append(await _run_by_key(client, plans[start:at], input_bytes, in_order))
            if plan.program is not None:
                parts.append(await _run_program(client, plan, input_bytes))
            else:
                parts.append(await _run_transaction(client, plan, input_bytes, in_order))
            start = at + 1
    last = await _run_by_key(client, plans[start:], input_bytes, in_order)
    return chain(*parts, last) if parts else last


async def run_alone(planner: Planner, client: RedisClient, words: Words) -> Reply:
    """Plan and run one command."""
    [reply] = await run(client, [planner(client, words)])
    return reply


class _MeteredKeys:
    """Ends a run of a program that exceeds `REPLY_STEPS_MAX`, since a run cannot be paused."""

    def __init__(self, keys: KeyAccess, work_counter: WorkCounter) -> None:
        self._keys = keys
        self._work_counter = work_counter
        self._steps_max = work_counter.steps + REPLY_STEPS_MAX

    def apply(self, key: Key, operation: Operation) -> Outcome:
        if self._work_counter.steps > self._steps_max:
            raise BadRequest(
                "the command or MULTI had no effect, because it reads or stores too many members;"
                " send the work in smaller parts"
            )
        return self._keys.apply(key, operation)


async def _run_program(
    client: RedisClient, plan: CommandPlan, input_bytes: int | None
) -> Iterable[Reply]:
    operations = client.redis.operations
    database = client.database
    writes = may_write(plan)
    if plan.atomicity is not Atomicity.PREFERRED:
        is_atomic = True
    else:
        is_atomic = operations.has_transactions(database) if writes else _has_atomic_reads(client)
    try:
        if is_atomic:
            operations.require_transactions(database, _FEATURES[Atomicity.REQUIRED])
        render = await operations.run_program(
            lambda keys: plan.perform(_MeteredKeys(keys, client.work_counter)),
            plan.steps,
            TIMEOUT_S,
            client.memory,
            input_bytes,
            may_write=writes,
            is_atomic=is_atomic,
        )
    except DynamoError as error:
        error.definite |= not writes
        render = partial(_failed_reply, client, plan, error.with_traceback(None))
    return [NO_ARRAY] if render is None else map(call, [render])


def _has_atomic_reads(client: RedisClient) -> bool:
    databases = client.redis.databases
    database = client.database
    is_ordered = client.redis.operations.has_transactions(database)
    return (
        is_ordered
        and databases.has_linearizable_reads(database)
        and not databases.has_independent_keys(database)
    )


def _failed_reply(client: RedisClient, plan: CommandPlan, error: DynamoError) -> Reply:
    client.has_failed_write |= may_write(plan)
    return failure_reply(client, error)


def _needs_transaction(client: RedisClient, plan: CommandPlan) -> bool:
    """Whether a plan runs as a transaction, or must be refused for lack of transactions."""
    keys = {key for key, _ in plan.steps}
    if len(keys) == 1:
        return False
    databases = {Bucket(*database) for database in {key[:2] for key in keys}}
    is_conditional = plan.atomicity is Atomicity.WATCHED
    if not is_conditional and all(map(client.redis.databases.has_independent_keys, databases)):
        return False
    if all(map(client.redis.operations.has_transactions, databases)):
        is_plain_read = plan.atomicity is Atomicity.PREFERRED and not may_write(plan)
        return not is_plain_read or all(
            map(client.redis.databases.has_linearizable_reads, databases)
        )
    return _must_be_atomic(plan)


def _must_be_atomic(plan: CommandPlan) -> bool:
    """Whether a plan is refused, rather than run key by key, if it cannot be a transaction."""
    guarded = {key for key, each in plan.steps if changes_key(each) or type(each) is CheckVersion}
    return plan.atomicity is not Atomicity.PREFERRED and len(guarded) > 1


async def _run_transaction(
    client: RedisClient, plan: CommandPlan, input_bytes: int | None, in_order: bool
) -> Iterable[Reply]:
    operations = client.redis.operations
    by_key: dict[Key, list[Operation]] = {}
    for key, operation in plan.steps:
        by_key.setdefault(key, []).append(operation)
    steps = list(by_key.items())
    may_run_by_key = _only_deletes(plan) and not _must_be_atomic(plan)
    locked_bytes_max = REPLACED_BYTES_MAX if may_run_by_key else math.inf
    try:
        for database in sorted({key[:2] for key in by_key}):
            operations.require_transactions(database, _FEATURES[plan.atomicity])
        transaction = Transaction(by_key, locked_bytes_max=locked_bytes_max)
        outcomes = await operations.run_atomic(transaction, TIMEOUT_S, client.memory, input_bytes)
    except ScriptNeedsKeys:
        operations.record_other_keys(operation for _, operation in plan.steps)
        return await _run_program(client, replace(plan, atomicity=Atomicity.REQUIRED), input_bytes)
    except DynamoError as error:
        # A DEL may be too large for a transaction, or a full disk may refuse its locks.
        if may_run_by_key and error.definite and isinstance(error, NotAtomic | OutOfSpace):
            return await _run_by_key(client, [plan], input_bytes, in_order)
        if isinstance(error, NotAtomic) and plan.atomicity is not Atomicity.WATCHED:
            error = NotAtomic(f"{error}; {_WITHOUT_ATOMICITY}")
        elif len(steps) > _LARGE_BATCH_KEYS and isinstance(error, DeadlineExceeded | Overloaded):
            error.args = (f"{error}; {_WITHOUT_ATOMICITY}",)
        return _render_replies(client, [plan], [steps], repeat(error))
    if outcomes is None:
        return [NO_ARRAY]
    return _render_replies(client, [plan], [steps], map(outcomes.__getitem__, by_key))


def _only_deletes(plan: CommandPlan) -> bool:
    return all(type(operation) is Delete for _, operation in plan.steps)


async def _run_by_key(
    client: RedisClient, plans: Sequence[CommandPlan], input_bytes: int | None, in_order: bool
) -> Iterable[Reply]:
    of_plans = [_key_requests(plan, in_order=in_order) for plan in plans]
    key_requests = [key_request for some in of_plans for key_request in some]
    has_multi_key_command = max(map(len, of_plans), default=0) > 1
    keeps_order = (has_multi_key_command or not in_order) and any(
        is_list_push(operation) or type(operation) is Script
        for plan in plans
        for _, operation in plan.steps
    )
    order = None
    commands = None
    if keeps_order or has_multi_key_command:
        ends = zip(accumulate(map(len, of_plans)), of_plans, strict=True)
        command_ends = [end for end, some in ends for _ in some]
        order = PipelineOrder(command_ends) if keeps_order else None
        commands = command_ends if has_multi_key_command else None
    done = []
    if key_requests:
        done = await client.redis.operations.run(
            key_requests,
            TIMEOUT_S,
            client.memory,
            order,
            input_bytes,
            commands,
            in_order=in_order,
        )
    return _render_replies(client, plans, of_plans, iter(done))


def _render_replies(
    client: RedisClient,
    plans: Sequence[CommandPlan],
    of_plans: Sequence[Sequence[Step]],
    rest: Iterator[Done],
) -> Iterator[Reply]:
    """Render the replies in the order of their commands.

    PUBLISH sends its message when it is rendered, so the message follows all earlier writes.
    """
    for plan, key_requests in zip(plans, of_plans, strict=True):
        reply = render_plan_reply(
            client, plan, key_requests, done := [next(rest) for _ in key_requests]
        )
        if isinstance(reply, Failure) and may_write(plan):
            client.has_failed_write |= any(isinstance(outcome, DynamoError) for outcome in done)
        yield reply


def combine_multi_plans(plans: Sequence[CommandPlan]) -> CommandPlan:
    """Combine the plans of a MULTI's commands into the plan of its EXEC.

    Its reply is the array of all replies, or a single error if the request for any key fails.
    """

    def render(outcomes: Sequence[Outcome]) -> Reply:
        rest = iter(outcomes)
        return LazyArray(
            len(plans), (plan.render([next(rest) for _ in plan.steps]) for plan in plans)
        )

    def perform(keys: KeyAccess) -> Callable[[], Reply]:
        renderers = [plan.perform(keys) for plan in plans]
        return lambda: LazyArray(len(plans), map(call, renderers))

    steps = [step for plan in plans for step in plan.steps]
    program = None
    if any(plan.program for plan in plans):
        program = Program(perform, any(map(may_write, plans)))
    return CommandPlan(steps, render, Atomicity.MULTI, program)


def may_write(plan: CommandPlan) -> bool:
    """Whether a plan may change a key."""
    if plan.program is not None:
        return plan.program.may_write
    return not is_read([operation for _, operation in plan.steps])


def failure_reply(client: RedisClient, error: Failure | DynamoError) -> Failure:
    """The reply to a command that raised an error."""
    if isinstance(error, Failure):
        return error.with_traceback(None)
    if not isinstance(error, CLIENT_ERRORS):
        client.api.count_server_error()
    counts_machines = False
    if isinstance(error, QuorumError):
        client.api.cluster.explain_quorum_error(error)
        counts_machines = client.api.cluster.has_counted_machines(error)
        if client.api.readiness.databases_without_quorum([client.database]):
            # A disconnect makes the client look for another node; see failover.py.
            client.is_closing = True
    return error_reply_for(error, counts_machines=counts_machines)


def _key_requests(plan: CommandPlan, *, in_order: bool) -> list[Step]:
    """Group a plan's operations by key.

    Keys with a list push or a script come last, because a push waits for the writes before it. Each
    such key is placed by its last push, or by its last script if it has no push.

    With `in_order`, a plan that only reads keeps its order: the second `a` in `MGET a b a` must be
    at least as recent as `b`.
    """
    if in_order and len(plan.steps) > 2 and not may_write(plan):
        runs = groupby(plan.steps, key=itemgetter(0))
        return [(key, [operation for _, operation in steps]) for key, steps in runs]
    by_key: dict[Key, list[Operation]] = {}
    for key, operation in plan.steps:
        by_key.setdefault(key, []).append(operation)
    if len(by_key) > 1:
        pushed = {key for key, operation in plan.steps if is_list_push(operation)}
        for key, operation in plan.steps:
            if is_list_push(operation) or (type(operation) is Script and key not in pushed):
                by_key[key] = by_key.pop(key)
    return list(by_key.items())


def render_plan_reply(
    client: RedisClient, plan: CommandPlan, key_requests: Sequence[Step], done: Sequence[Done]
) -> Reply:
    """Render a plan's reply from the results of its operations, which are grouped by key."""
    if len(done) == 1 and not isinstance(done[0], DynamoError):
        return plan.render(done[0])
    if (error := combined_error_of(key_requests, done)) is not None:
        return failure_reply(client, error)
    by_key: dict[Key, list[Outcome]] = {}
    for (key, _), outcomes in zip(key_requests, done, strict=True):
        if not isinstance(outcomes, DynamoError):
            by_key.setdefault(key, []).extend(outcomes)
    rest = {key: iter(outcomes) for key, outcomes in by_key.items()}
    return plan.render([next(rest[key]) for key, _ in plan.steps])
