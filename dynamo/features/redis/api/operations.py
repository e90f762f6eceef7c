"""Runs any number of data type operations on any keys, as the Redis protocol needs."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar, cast

from msgspec.structs import replace

from dynamo.api.client_source import ClientSource, current_client
from dynamo.api.datatypes import DatatypeService
from dynamo.api.fairness.gate import AdmissionGate
from dynamo.api.fairness.workloads import LARGE, MULTI_KEY, SEAT_BYTES, SMALL, AdmissionTicket
from dynamo.api.keys import KeyRequest, MultiKeyRunner, Work
from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.api.objects import ObjectService
from dynamo.api.pipeline_order import PipelineOrder, PipelineOrderViolation
from dynamo.api.transactions import run_when_admitted
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.core.datatypes.bulk import extra_timeout_s
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.members.queries import MemberQuery
from dynamo.core.datatypes.operations import (
    NEEDS_ORDER,
    READ_KEY,
    CheckVersion,
    GetAndDelete,
    Operation,
    Outcome,
    Pop,
    ReadKey,
    ReadResult,
    Refusal,
    Result,
    Script,
    Update,
    changes_key,
    is_list_push,
    require_scripts_within_size,
)
from dynamo.core.ids import Key
from dynamo.core.sizes import SEPARATE_WORKLOAD_BYTES_MIN
from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    OutcomeUnknown,
    RequestError,
    ScriptNeedsKeys,
    TimeoutWithCause,
)
from dynamo.features.redis.api.patience import OVERTIME_S_MAX, ClientPatience
from dynamo.features.redis.api.read_order import ReadRounds
from dynamo.features.redis.api.replay import ProgramReplay
from dynamo.features.redis.node.script_runner import ScriptRunner
from dynamo.features.redis.rules.command import KeyAccess
from dynamo.features.redis.rules.scripts import ScriptInputs
from dynamo.node.node import Node
from dynamo.node.requests.phases import ENDED
from dynamo.node.requests.scope import RequestScope
from dynamo.node.transactions import queue
from dynamo.node.transactions.attempt import Operations as Operations
from dynamo.node.transactions.attempt import Outcomes as Outcomes
from dynamo.node.transactions.attempt import Transaction as Transaction
from dynamo.node.updates.request import AnyUpdateRequest, UpdateRequest

TRANSACTION_KEYS_MAX: Final = queue.KEYS_MAX

_T = TypeVar("_T")

_REMEMBERED_SCRIPTS_MAX: Final = 256
_ONLY_READ: Final = (READ_KEY,)
_MEMBER_BYTES: Final = 256  # memory overhead of each decoded member or field

_REPEATS_TIMED_OUT: Final = (
    "request timed out while repeating reads to keep their order; if the keys change often, read"
    " fewer of them at once, or set the database's independent_keys property"
)

Step: TypeAlias = tuple[Key, Sequence[Operation]]
"""One update of a key, or one read if all its operations are a `ReadKey`."""


Done: TypeAlias = Sequence[Outcome] | DynamoError
"""The result of one key's read or update (`Step`): an outcome for each operation, or an error."""


class OperationRunner:
    """Runs reads and updates of data types (`Step`s) for Redis commands.

    Each method charges the values that it reads to its argument `memory`, unless that is None.

    Attributes:
        hits: reads that found their key; `misses` counts the other reads.
    """

    def __init__(
        self,
        node: Node,
        objects: ObjectService,
        datatypes: DatatypeService,
        keys: MultiKeyRunner,
        gate: AdmissionGate,
    ) -> None:
        self._node = node
        self._scripts_with_other_keys: set[bytes] = set()
        self._modes = node.modes
        self._view = node.view
        self._transactions = node.transactions
        self._linearizer = node.linearizable_reads
        self._time = node.time
        self._generations = node.view.generations
        self._objects = objects
        self._datatypes = datatypes
        self._keys = keys
        self._gate = gate
        self._scheduler = gate.scheduler
        self.hits = self.misses = 0

    async def run(
        self,
        steps: Sequence[Step],
        timeout_s: float,
        memory: AnswerMemoryReservation | None,
        order: PipelineOrder | None = None,
        input_bytes: int | None = None,
        commands: Sequence[int] | None = None,
        *,
        in_order: bool = False,
    ) -> list[Done]:
        """Run these reads and updates of keys. Returns the outcomes or the error of each.

        They run as in `MultiKeyRunner.run_requests`. An overloaded node begins none of them.

        If they are the whole of a client's commands, `input_bytes` is the size of these commands.
        Only then may admission control delay them, since a later step could be holding a state.

        With `in_order`, steps that are all reads observe their keys in order (`read_order.py`).
        """
        if not steps:
            return []
        client = current_client()
        waiting_client = None if input_bytes is None else client
        ticket = None
        try:
            ticket = self._admit(steps, client, input_bytes)
            if waiting_client is not None:
                waiting_client.ticket = ticket
                if not ticket.may_start:
                    timeout_s -= await self._gate.wait_for_seats(ticket, waiting_client, timeout_s)
            if in_order and not ticket.is_write and any(key != steps[0][0] for key, _ in steps):
                done = await self._read_in_rounds(steps, timeout_s, memory, ticket)
            else:
                done = await self._run_steps(steps, timeout_s, memory, ticket, order, commands)
        except RequestError as error:
            return [error.with_traceback(None)] * len(steps)
        finally:
            if ticket is not None:
                self._scheduler.finish(ticket)
            if waiting_client is not None:
                waiting_client.ticket = None
        return [
            self._count_lookups(outcome, len(operations))
            if is_read(operations) and not isinstance(outcome, DynamoError)
            else outcome
            for (_, operations), outcome in zip(steps, done, strict=True)
        ]

    def has_transactions(self, database: tuple[bytes, bytes]) -> bool:
        """Whether `run_atomic` can be used in a database, whatever its `independent_keys`."""
        return database in self._modes.ordered

    @property
    def can_fail_by_key(self) -> bool:
        """Whether `run_atomic` accepts `on_key_failed` at the cluster's feature level."""
        return self._view.level >= LOCKED_WRITES_LEVEL

    def require_transactions(self, database: tuple[bytes, bytes], feature: str) -> None:
        """Raise an error that names the remedy, unless the database `has_transactions`."""
        if database not in self._modes.ordered:
            raise BadRequest(f"{feature} {NEEDS_ORDER}")

    async def run_atomic(
        self,
        transaction: Transaction,
        timeout_s: float,
        memory: AnswerMemoryReservation,
        input_bytes: int | None = None,
        before_commit: Callable[[], None] = lambda: None,
    ) -> Outcomes | None:
        """Run a transaction; see `TransactionQueue.run`.

        Admission control may delay it only before it takes its first lock. `input_bytes` is as for
        `run`. `before_commit` may raise an error, which ends the transaction without effect.
        """
        steps = list(transaction.operations.items())
        for _, some in steps:
            if len(some) > 1:
                require_scripts_within_size(some)
        timeout_s += max(extra_timeout_s(some) for _, some in steps)
        client = current_client()
        waiting_client = None if input_bytes is None else client
        held_bytes = memory.size_bytes
        ticket = self._admit(steps, client, input_bytes, bool(transaction.written_keys()))

        def reserve(size_bytes: int) -> None:
            memory.shrink_to(held_bytes + size_bytes)
            memory.add(held_bytes + size_bytes - memory.size_bytes)

        patience = ClientPatience(client, timeout_s)

        async def confirm(remaining_s: float) -> float:
            before_commit()
            return await patience.confirm(remaining_s)

        transaction = replace(
            transaction,
            read=self._read_for_transaction,
            reserve=reserve,
            require_wanted=patience.require_client,
            confirm=confirm,
            overtime_s_max=OVERTIME_S_MAX,
        )
        try:
            if waiting_client is not None:
                waiting_client.ticket = ticket
            outcomes = await run_when_admitted(
                self._transactions, transaction, timeout_s, self._gate, ticket, waiting_client
            )
        finally:
            self._scheduler.finish(ticket)
            if waiting_client is not None:
                waiting_client.ticket = None
        if outcomes is not None and transaction.decide is None:
            for key, results in outcomes.items():
                self._count_hits(transaction.operations[key], results)
        return outcomes

    async def run_program(
        self,
        program: Callable[[KeyAccess], _T],
        steps: Sequence[tuple[Key, Operation]],
        timeout_s: float,
        memory: AnswerMemoryReservation,
        input_bytes: int | None = None,
        *,
        may_write: bool = True,
        is_atomic: bool = True,
    ) -> _T | None:
        """Run a program, and return its result; None if a `CheckVersion` among the steps fails.

        The steps name the keys to read first. Unless it `is_atomic`, its keys are read and then
        written one by one, in the order of the steps.
        """
        checks = {
            key: check
            for key, check in steps
            if type(check) is CheckVersion and check.expected is not None
        }
        replay = ProgramReplay(program, checks, self._node.installed[ScriptRunner], self._inputs)
        operations: Operations = {key: replay.first_operations(key) for key, _ in steps}
        operations = operations or replay.decide({}, {}).operations
        if not is_atomic:
            await self._run_key_by_key(replay, dict(operations), timeout_s, memory)
        elif operations:
            transaction = Transaction(operations, replay.decide, is_read_only=not may_write)
            if await self.run_atomic(transaction, timeout_s, memory, input_bytes) is None:
                return None
        return replay.result

    def _inputs(self) -> ScriptInputs:
        rng = self._node.rng
        return ScriptInputs(self._node.cluster_ms(), rng.randrange(900), rng.getrandbits(31))

    async def _run_key_by_key(
        self,
        replay: ProgramReplay[Any],
        asked: dict[Key, Sequence[Operation]],
        timeout_s: float,
        memory: AnswerMemoryReservation,
    ) -> None:
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + timeout_s

        async def run(operations: Operations) -> Outcomes:
            steps = list(operations.items())
            done = await self.run(steps, deadline_s - clock_s(), memory)
            if (error := combined_error_of(steps, done)) is not None:
                raise error
            return dict(zip(operations, cast("list[Sequence[Outcome]]", done), strict=True))

        outcomes = await run(asked)
        while not (decision := replay.decide(asked, outcomes)).is_final:
            asked |= decision.operations
            outcomes |= await run(decision.operations)
        has_written = False
        for key in asked:
            if writes := list(filter(changes_key, decision.operations.get(key, ()))):
                try:
                    await run({key: writes})
                except DynamoError as error:
                    if not has_written:
                        raise
                    raise OutcomeUnknown(
                        f"only some keys were written; repeat the command to complete it: {error}"
                    ) from error
                has_written = True

    def has_used_other_keys(self, source: bytes) -> bool:
        """Whether a script has recently named a key other than its single declared one."""
        return source in self._scripts_with_other_keys

    def record_other_keys(self, operations: Iterable[Operation]) -> None:
        """Remember that one of the scripts among these operations has needed other keys."""
        if len(self._scripts_with_other_keys) >= _REMEMBERED_SCRIPTS_MAX:
            self._scripts_with_other_keys.clear()
        self._scripts_with_other_keys.update(
            one.source for one in operations if type(one) is Script
        )

    async def _run_step_as_program(
        self, step: Step, timeout_s: float, memory: AnswerMemoryReservation
    ) -> Sequence[Outcome]:
        key, operations = step
        self.record_other_keys(operations)
        outcomes = await self.run_program(
            lambda keys: [keys.apply(key, operation) for operation in operations],
            [(key, operation) for operation in operations],
            timeout_s,
            memory,
        )
        return outcomes or [Result(refusal=Refusal.CHANGED)] * len(operations)

    def _read_for_transaction(
        self, key: Key, operations: Sequence[Operation], timeout_s: float
    ) -> KeyRequest[tuple[ReadResult, int]]:
        scope = RequestScope(timeout_s)
        queries = _queries_of(operations)
        request = self._objects.read(key, NO_OPTIONS, scope, self._sized_read, queries=queries)
        assert isinstance(request, KeyRequest), "a Redis database is not a consistent bucket"
        request.linearizer = self._linearizer
        return request

    def _sized_read(self, request: KeyRequest[Any]) -> tuple[ReadResult, int]:
        content = self._objects.datatype_content_of(request)
        seen = request.query_results or ReadResult(content)
        return seen, 0 if content is None else _decoded_bytes(content, seen, request.size_bytes)

    async def _read_in_rounds(
        self,
        steps: Sequence[Step],
        timeout_s: float,
        memory: AnswerMemoryReservation | None,
        ticket: AdmissionTicket,
    ) -> list[Done]:
        """Run reads of several keys. The repetitions share a second timeout of the same length.

        Otherwise one unavailable key, which uses up the first timeout, would make others fail.
        """
        clock_s = asyncio.get_running_loop().time
        rounds = ReadRounds([key for key, _ in steps], self._time, self._generations)
        held_bytes = 0 if memory is None else memory.size_bytes
        done: list[Done] = [()] * len(steps)
        repeats_until_s = None
        for indexes in rounds:
            left_s = timeout_s if repeats_until_s is None else repeats_until_s - clock_s()
            for at in indexes:
                done[at] = ()
            if memory is not None:
                memory.shrink_to(held_bytes + rounds.kept_bytes)
            results = await self._run_steps(
                [steps[at] for at in indexes], left_s, memory, ticket, rounds=rounds
            )
            for at, result in zip(indexes, results, strict=True):
                done[at] = result
                if isinstance(result, DynamoError):
                    rounds.record_failure(at)
                if repeats_until_s is not None and isinstance(result, DeadlineExceeded):
                    done[at] = TimeoutWithCause(_REPEATS_TIMED_OUT, definite=True)
            results.clear()
            if repeats_until_s is None:
                repeats_until_s = clock_s() + timeout_s
        return done

    async def _run_steps(
        self,
        steps: Sequence[Step],
        timeout_s: float,
        memory: AnswerMemoryReservation | None,
        ticket: AdmissionTicket,
        order: PipelineOrder | None = None,
        commands: Sequence[int] | None = None,
        *,
        rounds: ReadRounds | None = None,
    ) -> list[Done]:
        reads = [is_read(operations) for _, operations in steps]
        looks = _merge_consecutive_reads(steps, reads)

        def work(at: int, left_s: float) -> Work[Sequence[Outcome]]:
            key, operations = steps[at]
            if order is not None and not order.may_push_or_publish(at):
                operations = _defer_announcements(operations)
            return self._key_request_for(key, looks.get(at, operations), left_s, memory, rounds)

        def later(indexes: Iterator[int], left_s: float) -> Iterator[AnyUpdateRequest]:
            first = next(indexes)
            # An error ends the run of updates that are combined into one write. `work` raises the
            # error again when that update runs by itself.
            with suppress(PipelineOrderViolation, DynamoError):
                for count, at in enumerate(indexes, 1):
                    key, operations = steps[at]
                    if reads[at]:
                        return
                    if order is not None and not order.may_push_in_group(first, count, at):
                        operations = _defer_announcements(operations)
                    request = self._key_request_for(key, operations, left_s, memory)
                    assert isinstance(request, UpdateRequest), "it is no read"
                    request.is_timed = False
                    yield request

        def join(
            first: AnyUpdateRequest, indexes: Iterator[int], left_s: float
        ) -> AnyUpdateRequest:
            return self._datatypes.combine_updates(first, later(indexes, left_s))

        def fallback(at: int, error: DynamoError) -> Coroutine[Any, Any, Sequence[Outcome]] | None:
            if type(error) is not ScriptNeedsKeys or memory is None:
                return None
            return self._run_step_as_program(steps[at], timeout_s, memory)

        return await self._keys.run_requests(
            [key for key, _ in steps],
            work,
            timeout_s,
            is_read=reads.__getitem__,
            order=order,
            join=join,
            ticket=ticket,
            is_pipeline=True,
            commands=commands,
            fallback=fallback,
        )

    def _admit(
        self,
        steps: Sequence[Step],
        client: ClientSource | None,
        input_bytes: int | None,
        is_write: bool = False,
    ) -> AdmissionTicket:
        """Admit steps as one request to the bucket of the first, or raise `Overloaded`."""
        key = steps[0][0]
        is_write |= _may_change([operation for _, operations in steps for operation in operations])
        size_bytes = input_bytes or 0
        sizes = self._objects.sizes
        if not is_write and (sizes.stored.exist or sizes.seen):
            size_bytes += len(steps) * self._objects.expected_size_bytes(key)
        kind = SMALL if len(steps) == 1 else MULTI_KEY
        if size_bytes >= len(steps) * SEPARATE_WORKLOAD_BYTES_MIN:
            kind = LARGE
        user = "" if client is None or client.credentials is None else client.verified_user()
        name = (kind, key.bucket_type, key.bucket, user)
        self._gate.require_room(name)
        may_queue = kind is not MULTI_KEY and client is not None and input_bytes is not None
        seats = 1 + size_bytes // SEAT_BYTES if may_queue else 0
        ticket = self._scheduler.admit(name, seats, is_write)
        ticket.size_bytes = size_bytes
        return ticket

    def begin(
        self,
        key: Key,
        operation: Operation,
        timeout_s: float,
        memory: AnswerMemoryReservation,
        client: ClientSource,
        input_bytes: int,
        on_done: Callable[[KeyRequest[Sequence[Outcome]]], None],
    ) -> KeyRequest[Sequence[Outcome]] | None:
        """Start one operation without an asyncio task; the caller must call `end` afterwards.

        Returns None if the operation cannot start this way; the caller then uses `run`.
        """
        try:
            work = self._key_request_for(key, (operation,), timeout_s, memory)
        except DynamoError:
            return None
        if not isinstance(work, KeyRequest):
            work.close()
            return None
        user = "" if client.credentials is None else client.verified_user()
        name = (SMALL, key.bucket_type, key.bucket, user)
        admission = self._scheduler.admission
        if admission.in_flight >= admission.limit and self._scheduler.must_reject(name):
            return None
        is_write = type(operation) is not ReadKey
        client.ticket = self._scheduler.admit(name, 1 + input_bytes // SEAT_BYTES, is_write)
        if client.ticket.may_start or not self._gate.enqueue(
            client.ticket, client, timeout_s, partial(_begin_after_wait, work, on_done)
        ):
            work.begin(on_done)
        return work

    def end(self, request: KeyRequest[Sequence[Outcome]], client: ClientSource) -> Done:
        """The result of an operation from `begin`, which is cancelled if it is still running."""
        assert client.ticket is not None
        self._scheduler.finish(client.ticket)
        client.ticket = None
        if not request.is_over:
            request.cancel()
            return OutcomeUnknown("the request was cancelled before it completed")
        try:
            outcomes = request.result()
        except DynamoError as error:
            return error.with_traceback(None)  # the traceback would keep the value in memory
        return self._count_lookups(outcomes, 1) if type(outcomes[0]) is ReadResult else outcomes

    def _count_lookups(self, outcomes: Sequence[Outcome], times: int) -> Sequence[Outcome]:
        """Repeat one read's outcome for `times` operations, and count them as hits or misses."""
        if outcomes[0].found is None:
            self.misses += times
        else:
            self.hits += times
        return outcomes if times == 1 else [outcomes[0]] * times

    def _key_request_for(
        self,
        key: Key,
        operations: Sequence[Operation],
        timeout_s: float,
        memory: AnswerMemoryReservation | None,
        rounds: ReadRounds | None = None,
    ) -> Work[Sequence[Outcome]]:
        if is_read(operations):
            return self._read(key, operations, timeout_s, memory, rounds)
        if memory is not None and Pop in map(type, operations):
            memory.allow_excess_for_pop()
        timeout_s += extra_timeout_s(operations)
        request = self._datatypes.update(key, Update(tuple(operations)), NO_OPTIONS, timeout_s)
        request.make_result = partial(self._update_results, operations, memory)
        return request

    def _read(
        self,
        key: Key,
        operations: Sequence[Operation],
        timeout_s: float,
        memory: AnswerMemoryReservation | None,
        rounds: ReadRounds | None,
    ) -> Work[Sequence[Outcome]]:
        database = key[:2]
        is_linearizable = database in self._modes.linearizable
        if is_linearizable and database not in self._modes.ordered:
            raise BadRequest(f"linearizable_reads {NEEDS_ORDER}; set that property to false")
        queries = () if operations == _ONLY_READ else _queries_of(operations)
        make_result = partial(self._read_outcome, memory, rounds)
        request = self._objects.read(
            key, NO_OPTIONS, RequestScope(timeout_s), make_result, queries=queries
        )
        if is_linearizable:
            assert isinstance(request, KeyRequest), "a Redis database is not a consistent bucket"
            request.linearizer = self._linearizer
        return request

    def _read_outcome(
        self,
        memory: AnswerMemoryReservation | None,
        rounds: ReadRounds | None,
        request: KeyRequest[Any],
    ) -> Sequence[Outcome]:
        content = self._objects.datatype_content_of(request)
        seen = request.query_results or ReadResult(content)
        size_bytes = 0
        if memory is not None and content is not None:
            size_bytes = _decoded_bytes(content, seen, request.size_bytes)
            memory.add(size_bytes)
        if rounds is not None:
            rounds.record_result(request, content, size_bytes)
        return (seen,)

    def _update_results(
        self,
        operations: Sequence[Operation],
        memory: AnswerMemoryReservation | None,
        request: AnyUpdateRequest,
    ) -> Sequence[Outcome]:
        if request.results and request.results[0].refusal is Refusal.TOO_EARLY:
            raise PipelineOrderViolation
        self._count_hits(operations, request.results)
        for result in request.results:
            if result.packed and memory is not None:
                try:
                    memory.add(len(result.packed))
                except DynamoError as error:
                    if not _may_change(operations):
                        raise
                    raise OutcomeUnknown(f"the update was stored, but {error}") from error
        return request.results

    def _count_hits(self, operations: Sequence[Operation], outcomes: Sequence[Outcome]) -> None:
        for operation, outcome in zip(operations, outcomes, strict=False):
            if type(operation) is ReadKey or getattr(
                operation, "returns_old", type(operation) is GetAndDelete
            ):
                if outcome.packed or outcome.refusal if type(outcome) is Result else outcome.found:
                    self.hits += 1
                else:
                    self.misses += 1


def _begin_after_wait(
    request: KeyRequest[Any],
    on_done: Callable[[KeyRequest[Any]], None],
    _waited_s: float,
    error: RequestError | None,
) -> None:
    """Start or fail a request that was queued. Its deadline dates from before the wait."""
    if error is None:
        request.begin(on_done)
    else:
        request.error = error
        request.phase = ENDED
        on_done(request)


def is_read(operations: Sequence[Operation]) -> bool:
    """Whether these operations on a key are all reads."""
    if len(operations) == 1:
        return type(operations[0]) is ReadKey
    return all(type(operation) is ReadKey for operation in operations)


def _may_change(operations: Sequence[Operation]) -> bool:
    return any(not isinstance(operation, ReadKey | CheckVersion) for operation in operations)


def _queries_of(looks: Sequence[Operation]) -> list[MemberQuery]:
    return [look.query for look in looks if type(look) is ReadKey and look.query is not None]


def _merge_consecutive_reads(
    steps: Sequence[Step], reads: Sequence[bool]
) -> dict[int, list[Operation]]:
    """Find the runs of consecutive reads of one key, so that one read can answer each run.

    Returns the operations of each run of two or more, by the index of its first read.
    """
    looks: dict[int, list[Operation]] = {}
    firsts: dict[Key, int] = {}
    for at, (key, operations) in enumerate(steps):
        if not reads[at]:
            firsts.pop(key, None)
        elif (first := firsts.setdefault(key, at)) != at:
            looks.setdefault(first, list(steps[first][1])).extend(operations)
    return looks


def _defer_announcements(operations: Sequence[Operation]) -> Sequence[Operation]:
    if any(map(is_list_push, operations)):
        raise PipelineOrderViolation
    return [
        replace(operation, is_early=True) if type(operation) is Script else operation
        for operation in operations
    ]


def combined_error_of(steps: Sequence[Step], done: Sequence[Done]) -> DynamoError | None:
    """One error for the reads and updates that make up a client's request; None if all succeeded.

    The error is `definite` only if none of them can have had an effect.
    """
    errors = [outcome for outcome in done if isinstance(outcome, DynamoError)]
    if not errors:
        return None
    updates = [outcome for step, outcome in zip(steps, done, strict=True) if _may_change(step[1])]
    indefinite = [
        outcome for outcome in updates if isinstance(outcome, DynamoError) and not outcome.definite
    ]
    if indefinite:
        return indefinite[0]
    if not all(isinstance(outcome, DynamoError) for outcome in updates):
        return OutcomeUnknown(f"some keys were written, but {len(errors)} failed: {errors[0]}")
    errors[0].definite = True
    return errors[0]


def _decoded_bytes(content: Content, seen: ReadResult, stored_bytes: int) -> int:
    """Estimate the memory of a read. Of a large collection, only the selected members count."""
    if seen.answers is None or not is_chunked(content.root):
        return stored_bytes + _MEMBER_BYTES * len(content.root.children)
    count = sum([len(selected.members) for selected in seen.answers.values()])
    return seen.size_bytes + _MEMBER_BYTES * count
