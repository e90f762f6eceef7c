"""Turns one client's input into replies: logins, pipelines and MULTI.

Commands that arrive together run as one batch, and are answered in order. By default a batch holds
only commands whose order cannot be observed or is kept anyway (`write_order.py`), or a run of plain
SETs that takes effect at once (`set_runs.py`). In a database with `independent_keys` it holds any
commands: in the pipeline `SET a 1`, `SET b 2`, `GET a`, both SETs start at once, and the GET
follows the first. Only list pushes and messages then wait for earlier commands on other keys
(`api/pipeline_order.py`).

Clients send SELECT or MULTI, and go on without looking at the reply. If such a command were
refused, the following ones would run in the wrong database or outside the MULTI. So the rate limit
counts only keys, and if overload forces such a refusal, the connection is closed.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from dynamo.api.keys import KeyRequest
from dynamo.core.datatypes.operations import Outcome
from dynamo.core.sizes import SEPARATE_WORKLOAD_BYTES_MIN
from dynamo.core.users.permissions import ANY, OF_CLUSTER, Permission, Scope
from dynamo.errors import DynamoError, NotReady, Overloaded, ScriptNeedsKeys, TooManyRequests
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.rules.command import CommandPlan, Words, constant_reply_plan
from dynamo.features.redis.rules.replies import (
    OK,
    Failure,
    Reply,
    StatusReply,
    encode_short_reply,
    unsupported_error,
)
from dynamo.features.redis.server import output, plans, set_runs
from dynamo.features.redis.server.activity import Call
from dynamo.features.redis.server.commands import handshake, slowlog, subscriptions, watching
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient
from dynamo.features.redis.server.commands.table import Command, find_command
from dynamo.features.redis.server.parser import CommandLimits, MalformedCommand, Parser
from dynamo.features.redis.server.transaction import QueuedCommands, error_for_each_command
from dynamo.features.redis.server.write_order import BatchFootprint

BATCH_MAX: Final = 64
"""The most commands of a pipeline that run as one batch, unless they are a run of SETs."""

_BATCH_STEPS_MAX: Final = 2**14
"""A batch also ends after this much planning work.

This is independent of the work budget's slices, because clients can observe where a batch ends:
with `independent_keys`, a failed write aborts only the pushes and messages of its own batch.
"""

_BATCH_BYTES_MAX: Final = 256 * 1024
"""A batch also ends once this much input follows its first command, since all share a timeout."""

WORDS_MAX: Final = 2**16
"""The most words in one command, and in all commands of a MULTI together."""

BEFORE_LOGIN: Final = CommandLimits(words_max=10, bytes_max=4096, line_bytes_max=4096)
"""The limits before a login: just enough for HELLO with a user, a password and a name."""

_LINE_BYTES_MAX: Final = 64 * 1024

_HTTP_WORDS: Final = (b"post", b"host:")
"""Words that reveal an HTTP request. A web page could hide Redis commands in its body."""

_OVERLOAD_ERRORS: Final = (Overloaded, TooManyRequests)
_WRITES: Final = frozenset({Permission.PUT, Permission.DELETE})
_MAY_PUBLISH: Final = frozenset({"publish", "eval", "evalsha", "exec"})
_QUEUED: Final = StatusReply(b"QUEUED")
_NOT_RUN: Final = b"-TRYAGAIN the command had no effect: this node is stopping\r\n"
_INTERRUPTED: Final = b"-ERR outcome unknown: this node is stopping\r\n"
_ALL_DATABASES: Final = (DATABASES[0].bucket_type, b"")


class _PlannedCommand(NamedTuple):
    command: Command
    words: Words
    plan: CommandPlan
    size_bytes: int


class RedisSession:
    """Parses one Redis client's input, runs its commands in batches, and encodes the replies.

    Attributes:
        commands: how many commands were answered.
        was_blocking_pop: whether the last batch was a pop that could wait for an element.
        is_stopped: the node is shutting down, and rejects all commands that have not begun.
        source: represents the client in the Traffic report.
    """

    def __init__(self, client: RedisClient, is_stale: Callable[[], bool] = lambda: False) -> None:
        """`is_stale` returns whether the input waited during a freeze (`api/freezes.py`)."""
        self._is_stale = is_stale
        self.commands = 0
        self.was_blocking_pop = self.is_stopped = False
        self.source = client.api.new_client_source("redis", client.origin.host)
        self._client = client
        self._logins = client.api.logins
        self._checks_anonymous = self._logins.checks_anonymous
        self._parser = Parser()
        self.feed = self._parser.feed
        self._limits = CommandLimits(WORDS_MAX, client.api.config.object_bytes_max, _LINE_BYTES_MAX)
        self._transaction: QueuedCommands | None = None
        # Commands that wait for a later batch: first the planned ones, then the last one parsed.
        self._deferred: deque[_PlannedCommand] = deque()
        self._deferred_bytes = 0
        self._put_back: Words | MalformedCommand | None = None
        self._set_run: list[_PlannedCommand] = []  # the batch, if it runs as one transaction
        self._run_threshold = set_runs.RunThreshold()
        self._footprint: BatchFootprint | None = None  # None if the batch's keys are independent
        self._operations = client.redis.operations
        self._batch: list[CommandPlan] = []
        self._batch_bytes = 0
        self._exec_reply_count = 0  # set if the batch is an EXEC whose client reads each reply
        self._stopwatch_s = client.api.stopwatch_s
        self._activity = client.totals.activity
        self._calls: list[Call] = []  # the commands of the batch that were not refused
        self._refused: dict[int, str] = {}  # names of refused commands, by index in the batch
        self._began_s = 0.0
        # The command that ends the batch because it, or its login check, must be awaited: (command,
        # words, pending check).
        self._waiting_command: tuple[Command, Words, Awaitable[None] | None] | None = None
        self._key_request: KeyRequest[Sequence[Outcome]] | None = None
        self._replies: list[Reply] | None = None  # set if the batch has run but is not encoded yet

    @property
    def has_unanswered_commands(self) -> bool:
        """Whether commands were taken from the input, and are not answered yet."""
        return bool(self._batch or self._waiting_command)

    @property
    def has_input(self) -> bool:
        """Whether `answer_next_batch` may have something to do."""
        return bool(self._deferred or self._put_back) or self._parser.has_input

    @property
    def has_pending_commands(self) -> bool:
        """Whether any part of a command, other than a blocked pop, is waiting for its reply."""
        is_running = self._batch_bytes and not self._client.waiter
        return bool(is_running or self.has_more_input())

    @property
    def buffered_bytes(self) -> int:
        """The memory of all input that is not answered or waits for an EXEC."""
        queued_bytes = self._transaction.size_bytes if self._transaction else 0
        deferred_bytes = self._deferred_bytes
        if self._put_back:
            deferred_bytes += self._parser.command_bytes
        return self._parser.buffered_bytes + self._batch_bytes + queued_bytes + deferred_bytes

    @property
    def is_in_multi(self) -> bool:
        """Whether the client is inside a MULTI, so that its commands are queued."""
        return self._transaction is not None

    @property
    def is_between_commands(self) -> bool:
        """Whether no command is partly received, and no MULTI or WATCH is open."""
        return not (self.buffered_bytes or self.is_in_multi or self._client.watched)

    @property
    def queued_command_count(self) -> int:
        """How many commands wait for an EXEC; -1 outside of a MULTI."""
        return len(self._transaction.queued) if self._transaction else -1

    @property
    def awaits_login(self) -> bool:
        """Whether the client has to log in, and has not."""
        return self._logins.is_required and self._client.credentials is None

    def attach(self, transport: asyncio.Transport) -> None:
        """Let admission control watch the connection while it delays a command."""
        self.source.attach(transport, self.has_more_input)
        self.source.check_write = self._require_fresh_input

    def has_more_input(self) -> bool:
        """Whether any part of a command has arrived after those of the current batch."""
        return bool(self._deferred or self._put_back) or self._parser.has_unparsed_input

    def reject_commands(self) -> bytearray:
        """Return errors for the current batch, which the caller cancels, and for further input."""
        count = len(self._deferred)
        self._deferred.clear()
        self._deferred_bytes = 0
        with suppress(Failure):  # malformed input closes the connection
            while count < _BATCH_STEPS_MAX and (words := self._next_command()) is not None:
                count += 1 if words else 0
        self._batch_bytes = 0
        return bytearray(_INTERRUPTED * len(self._batch) + _NOT_RUN * count)

    def _require_fresh_input(self) -> None:
        if self.is_stopped:
            raise NotReady("this node is stopping")
        if self._is_stale():
            raise self._client.api.freezes.reject_write()

    def begin_single_operation(self, on_done: Callable[[object], None]) -> bool:
        """Fast path: if the next batch is a single operation, start it without an asyncio task.

        Returns whether it was started. If so, the caller must call `end_single_operation`, and
        otherwise `answer_next_batch`.
        """
        client = self._client
        batch = self._batch
        self._collect_batch()
        if len(batch) == 1 == len(batch[0].steps) and not (
            self._waiting_command
            or batch[0].program
            or self.source.wait
            or client.work_counter.is_pause_due
            or self._is_stale()
        ):
            key, operation = batch[0].steps[0]
            self._key_request = self._operations.begin(
                key, operation, TIMEOUT_S, client.memory, self.source, self._batch_bytes, on_done
            )
            if self._key_request is not None:
                self._key_request.source = self.source
        return self._key_request is not None

    def end_single_operation(self, *, may_send: bool) -> bytes | None:
        """Finish the operation that `begin_single_operation` started, and return its encoded reply.

        Returns None if the reply is large, may not be sent yet, or needs a transaction; the caller
        then calls `answer_next_batch`.
        """
        client = self._client
        key_request = self._key_request
        self._key_request = None
        if key_request is None:
            return None
        plan = self._batch[0]
        done = self._operations.end(key_request, self.source)
        if isinstance(done, DynamoError):
            if type(done) is ScriptNeedsKeys:
                return None
            ((key, operation),) = plan.steps
            reply = plans.render_plan_reply(client, plan, [(key, [operation])], [done])
        else:
            reply = plan.render(done)
        may_send = may_send and not (client.is_closing or client.deliveries)
        if not may_send or (data := encode_short_reply(reply, client.protocol)) is None:
            self._replies = [reply]
            return None
        if data[:1] == b"-":
            self._count_error(0, data)
            data = error_for_each_command(data, self._exec_reply_count)
        client.memory.release()
        self._end_batch()
        return data

    async def answer_next_batch(self) -> bytearray:
        """Run the next batch, and return its encoded replies, charged to `RedisClient.memory`."""
        client = self._client
        batch = self._batch
        if not self.has_unanswered_commands:
            if self.is_stopped:
                return self.reject_commands()
            self._collect_batch()
        replies = self._replies
        self._replies = None
        if self._waiting_command is not None:
            (command, words, check), self._waiting_command = self._waiting_command, None
            try:
                if check is not None:
                    await check
                if command.run is None or self._transaction is not None:
                    self._add(command, words)
                else:
                    replies = [await self._run_unbatched(command, words)]
                    batch.append(constant_reply_plan(replies[0]))
            except (Failure, DynamoError) as error:
                self._refuse(command, words, error)
        await client.work_counter.pause()
        if not replies and self._is_stale():
            self._reject_stale_writes()
        if not replies and self._batch_bytes > SEPARATE_WORKLOAD_BYTES_MIN:
            await self._resume_reading()
        if self._set_run and (replies := await self._write_set_run()) is None:
            self._dissolve_set_run()
            return bytearray()
        keeps_order = self._footprint is not None
        encoded = await output.encode_replies(
            client,
            batch,
            replies or await plans.run(client, batch, self._batch_bytes, in_order=keeps_order),
            self._count_error,
        )
        while client.deliveries:
            await client.deliveries.pop().wait()
        self.commands += len(batch)
        if self._exec_reply_count and encoded[:1] == b"-":
            encoded = bytearray(error_for_each_command(bytes(encoded), self._exec_reply_count))
        client.has_failed_write = False
        self._end_batch()
        return encoded

    async def _write_set_run(self) -> list[Reply] | None:
        """The replies to a run of SETs; None if they must run one at a time instead."""
        if self._refused:
            return None
        return await set_runs.write(self._client, self.source, self._batch, self._batch_bytes)

    def _dissolve_set_run(self) -> None:
        """Take back the batch's SETs, which have had no effect, so that each runs by itself."""
        self._deferred.extendleft(reversed(self._set_run))
        self._deferred_bytes += sum(planned.size_bytes for planned in self._set_run)
        self._client.has_failed_write = False
        self._calls.clear()
        self._clear_batch()

    async def _resume_reading(self) -> None:
        """End the pause that a large command has caused, so that a disconnect is noticed."""
        self._client.on_wait()
        if self.source.wait is not None:
            await asyncio.sleep(0)  # lets a TLS transport report a close that it has buffered

    def _reject_stale_writes(self) -> None:
        """Replace the writes and messages in the batch with errors. Other commands still run."""
        client = self._client
        names = {id(plan): command.name for command, _, plan in self._calls}
        for at, plan in enumerate(self._batch):
            name = names.get(id(plan), "")
            if plans.may_write(plan) or name == "publish":
                failure = plans.failure_reply(client, client.api.freezes.reject_write())
                self._batch[at] = constant_reply_plan(failure)
                self._refused[at] = name
                client.has_failed_write = True

    def _end_batch(self) -> None:
        """Record statistics and clear the batch. Each command counts with the batch's duration."""
        client = self._client
        calls = self._calls
        self.was_blocking_pop = client.waiter is not None
        if calls:
            # As in Redis, the time for which a pop has waited does not count.
            took_s = 0.0 if client.waiter else self._stopwatch_s() - self._began_s
            client.waiter = None
            if self._activity.count(calls, took_s, self._began_s + took_s):
                slowlog.add(client, calls, took_s)
            calls.clear()
        if self.source.wait is not None:
            if self._batch:  # it is empty if only a part of a command has arrived
                self.source.wait.on_response()
            self.source.wait.forget_if_drained()
        self._clear_batch()
        if not (self._deferred or self._parser.has_input):
            client.work_counter.restart()

    def _clear_batch(self) -> None:
        self._batch.clear()
        self._set_run.clear()
        self._batch_bytes = 0
        self._refused = {}
        self._exec_reply_count = 0

    def _count_error(self, at: int, reply: bytes) -> None:
        client = self._client
        plan = self._batch[at]
        names = (command.name for command, _, planned in self._calls if planned is plan)
        name = self._refused.get(at) or next(names, client.last_command)
        code = client.totals.errors.count(reply, name, client.socket.peer)
        self.source.record_failure(code)

    def _collect_batch(self) -> None:
        """Plan the commands that have arrived, stopping at the first that must be awaited."""
        client = self._client
        self._began_s = self._stopwatch_s()
        self.source.credentials = client.credentials
        work_counter = client.work_counter
        steps_max = work_counter.steps + _BATCH_STEPS_MAX
        is_independent = client.redis.databases.has_independent_keys(client.database)
        self._footprint = None if is_independent else BatchFootprint()
        if self._deferred and self._join_deferred_commands():
            return
        first_bytes = 0
        for _ in range(BATCH_MAX - len(self._batch)):
            first_bytes = first_bytes or self._batch_bytes
            if self._deferred or self._batch_bytes > first_bytes + _BATCH_BYTES_MAX:
                return
            if len(self._batch) == 1 == len(self._calls) and self._collect_set_run():
                return
            command = words = None
            try:
                if (words := self._next_command()) is None:
                    return
                if not words:
                    continue
                command = find_command(words)
                if command.run is not None and self._batch:
                    self._put_back_command(words)
                    return
                if (check := self._check(command, words)) or command.run is not None:
                    self._waiting_command = command, words, check
                    return
                self._add(command, words)
            except (Failure, DynamoError) as error:
                self._refuse(command, words, error)
            if not self._parser.has_input or client.is_closing or work_counter.steps >= steps_max:
                return

    def _join_deferred_commands(self) -> bool:
        """Move deferred commands into the batch. Returns whether any are left."""
        while left := len(self._deferred):
            planned = self._deferred.popleft()
            self._deferred_bytes -= planned.size_bytes
            self._batch_bytes += planned.size_bytes
            self._join_batch(*planned)
            if len(self._deferred) == left:
                return True
        return False

    def _collect_set_run(self) -> bool:
        """If the batch is one plain SET, add those that follow it. Returns whether it is complete.

        If a transaction is not worthwhile (`set_runs.py`), they join batches as usual.
        """
        command, words, _ = self._calls[0]
        in_flight = self._client.api.admission.in_flight
        if not (
            set_runs.may_include(command.name, self._batch[0], self._batch_bytes)
            and self._run_threshold.update(in_flight, self._began_s) <= BATCH_MAX
            and set_runs.is_possible(self._client)
        ):
            return False
        first = _PlannedCommand(find_command(words), words, self._batch[0], self._batch_bytes)
        following = self._deferred
        while (
            len(following) < set_runs.SETS_MAX - 1
            and self._deferred_bytes <= _BATCH_BYTES_MAX
            and (planned := self._plan_next_set()) is not None
        ):
            following.append(planned)
            self._deferred_bytes += planned.size_bytes
        if not following:
            return False
        if not self._run_threshold.is_reached_by([each.plan for each in (first, *following)]):
            self._join_deferred_commands()
            return True
        self._set_run = [first, *following]
        self._batch += [planned.plan for planned in following]
        self._calls += [(planned.command, planned.words, planned.plan) for planned in following]
        self._batch_bytes += self._deferred_bytes
        self._deferred_bytes = 0
        following.clear()
        return True

    def _plan_next_set(self) -> _PlannedCommand | None:
        """Take the next command if it may join a run of SETs. Any other is left for later."""
        words = self._put_back = self._put_back or self._parse_command() or None
        if words is None or isinstance(words, MalformedCommand):
            return None
        if words[0].lower().decode(errors="replace") not in set_runs.COMMANDS:
            return None
        size_bytes = self._parser.command_bytes
        try:
            command = find_command(words)
            if (check := self._check(command, words)) is not None:
                assert isinstance(check, Coroutine), "a SET waits only for a password check"
                check.close()
                return None
            plan = self._plan(command, words)
            if not set_runs.may_include(command.name, plan, size_bytes):
                return None
            self._count(1)
        except (Failure, DynamoError):
            return None  # it is refused when its turn comes
        self._put_back = None
        self._client.work_counter.steps += len(words)
        return _PlannedCommand(command, words, plan, size_bytes)

    def _add(self, command: Command, words: Words) -> None:
        transaction = self._transaction
        size_bytes = self._parser.command_bytes
        if transaction is not None and command.name == "exec":
            size_bytes += transaction.size_bytes
        plan = self._plan(command, words)
        if self._checks_anonymous or self._client.credentials:
            run = [(command, words)] if transaction is None else []
            if transaction is not None and command.name == "exec":
                run = transaction.queued
            # A script counts against the rate limit even if it has no key.
            self._count(max(len(plan.steps), sum([bool(command.needs) for command, _ in run])))
        self._join_batch(command, words, plan, size_bytes)

    def _join_batch(
        self, command: Command, words: Words, plan: CommandPlan, size_bytes: int
    ) -> None:
        """Add a planned command to the batch, or defer it if it must wait for the batch."""
        if (footprint := self._footprint) is not None:
            is_message = command.name in _MAY_PUBLISH and not (plan.steps or self._transaction)
            if not footprint.admit(plan, may_publish=is_message):
                self._deferred.appendleft(_PlannedCommand(command, words, plan, size_bytes))
                self._deferred_bytes += size_bytes
                self._batch_bytes -= size_bytes
                return
        self._batch.append(plan)
        self._calls.append((command, words, plan))

    def _refuse(
        self, command: Command | None, words: Words | None, error: Failure | DynamoError
    ) -> None:
        if words:
            self._refused[len(self._batch)] = words[0][:32].lower().decode(errors="replace")
        failure = plans.failure_reply(self._client, error)
        self._batch.append(constant_reply_plan(failure))
        self._abort(command)
        if command and command.changes_connection and isinstance(error, _OVERLOAD_ERRORS):
            self._client.is_closing = True

    def _next_command(self) -> Words | None:
        words = self._put_back
        if words is None:
            words = self._parse_command()
        else:
            self._put_back = None
        if isinstance(words, MalformedCommand):
            self._client.is_closing = True
            when = " before authentication" if self.awaits_login else ""
            raise Failure(f"ERR Protocol error: {words}{when}")
        if words is not None:
            self._batch_bytes += self._parser.command_bytes
            self._client.work_counter.steps += len(words)
        return words

    def _parse_command(self) -> Words | MalformedCommand | None:
        try:
            words = self._parser.next_command(BEFORE_LOGIN if self.awaits_login else self._limits)
        except MalformedCommand as error:
            return error.with_traceback(None)
        if words and words[0].lower() in _HTTP_WORDS:
            return MalformedCommand("this port speaks the Redis protocol, not HTTP")
        return words

    def _put_back_command(self, words: Words) -> None:
        self._put_back = words
        self._batch_bytes -= self._parser.command_bytes

    def _check(self, command: Command, words: Words) -> Awaitable[None] | None:
        """Raise if the client may not run a command.

        If part of the check has to wait, it is returned as an awaitable, which may raise too.
        """
        client = self._client
        client.last_command = command.name
        client.last_active_at_s = self._began_s
        if client.subscriptions:
            subscriptions.require_allowed_for_subscriber(client, command.name)
        if command.needs is None:
            if command.name == "reset":
                self._end_transaction()
            return None
        needs = command.required_permissions(words)
        if command.name == "exec" and self._transaction:  # a grant may be revoked meanwhile
            needs = sorted(self._transaction.needs)
            if self._transaction.reads_each_reply and not (self._batch or self.has_more_input()):
                self._exec_reply_count = len(self._transaction.queued)
        if needs and not self.awaits_login:
            client.api.readiness.require_redis_databases()
        check = None
        if self._checks_anonymous or self._client.credentials:
            scope: Scope = client.database
            if command.is_for_all:
                scope = ANY if OF_CLUSTER.issuperset(needs) else _ALL_DATABASES
            check = self._logins.check(client.credentials, client.origin, needs, scope, keys=0)
        return check if command.waits_for is None else command.waits_for(client, words, check)

    def _count(self, keys: int) -> None:
        if self._checks_anonymous or self._client.credentials:
            self._logins.charge_for_keys(self._client.credentials, self._client.origin, keys)

    async def _run_unbatched(self, command: Command, words: Words) -> Reply:
        assert command.run is not None
        if not _WRITES.isdisjoint(command.needs or ()):
            self._require_fresh_input()
            if self.source.wait is not None:
                if self._batch_bytes > SEPARATE_WORKLOAD_BYTES_MIN:
                    await self._resume_reading()
                if late := self.source.wait.late_write_error():
                    raise late
        self._count(1 if command.needs else 0)
        self._calls.append((command, words, None))
        try:
            return await command.run(self._client, words)
        except DynamoError as error:
            error.definite |= _WRITES.isdisjoint(command.needs or ())
            raise

    # -- MULTI -----------------------------------------------------------------------------------

    def _plan(self, command: Command, words: Words) -> CommandPlan:
        transaction = self._transaction
        watched = self._client.watched
        if command.plan is not None and transaction is None:
            plan = command.plan(self._client, words)
            return plan if watched is None else watching.with_ordered_reads(plan, watched)
        match command.name:
            case "quit":
                self._client.is_closing = True
            case "multi" if transaction is None:
                reads_each_reply = not (self.has_more_input() or self._client.library)
                self._transaction = QueuedCommands(reads_each_reply=reads_each_reply)
            case "multi":
                return constant_reply_plan(Failure("ERR MULTI calls can not be nested"))
            case "exec" if len(words) > 1:
                why = "wrong number of arguments for 'exec' command"
                raise Failure(f"EXECABORT Transaction discarded because of: {why}")
            case _ if transaction is None:
                raise Failure(f"ERR {command.name.upper()} without MULTI")
            case "watch":
                return constant_reply_plan(Failure("ERR WATCH inside MULTI is not allowed"))
            case "discard":
                self._end_transaction()
            case "exec":
                self._end_transaction()
                self._batch_bytes += transaction.size_bytes
                plan = transaction.plan(self._client)
                if watched is None:
                    return plan
                return watching.plan_watched_exec(plan, watched, self._client.api.stopwatch_s())
            case _:
                self._queue(transaction, command, words)
                return constant_reply_plan(_QUEUED)
        return constant_reply_plan(OK)

    def _queue(self, transaction: QueuedCommands, command: Command, words: Words) -> None:
        # StackExchange.Redis selects its database again after each script.
        if command.name == "select" and handshake.parse_database(words) == self._client.database:
            command = replace(command, plan=lambda _client, _words: constant_reply_plan(OK))
        if command.plan is None:
            raise unsupported_error(
                f"{command.name.upper()} is not supported inside MULTI; send it outside the"
                " transaction"
            )
        if not transaction.is_aborted:
            self._batch_bytes -= self._parser.command_bytes
            transaction.add(command, words, self._parser.command_bytes, self._limits)

    def _abort(self, failed: Command | None) -> None:
        """After a command fails inside a MULTI, mark the MULTI so that its EXEC runs nothing.

        If the failed command is the EXEC or DISCARD itself, the MULTI ends.
        """
        if self._transaction is None:
            return
        if failed is not None and failed.name in ("exec", "discard"):
            self._end_transaction()
        else:
            self._transaction = QueuedCommands(is_aborted=True)

    def _end_transaction(self) -> None:
        self._transaction = self._client.watched = None
