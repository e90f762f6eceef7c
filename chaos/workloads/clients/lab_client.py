"""Named clients of the cluster under test, and the history of their requests and responses.

Each request goes to one specific node and is never retried elsewhere, so the response always comes
from that node. A write without a definite response, and any request that never returned, is
recorded as having an unknown outcome.
"""

import asyncio
import copy
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple, Self, TypeVar, cast

from msgspec.structs import replace

from chaos.checkers.recordings.expiry import TOUCH
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, KeyList, Operation, RequestOutcome
from chaos.checkers.recordings.values import TaggedValue, verified_value_name
from chaos.workloads.clients.bulk import BulkBucket
from chaos.workloads.clients.redis import LabRedisClient, RedisServers
from dynamo.client.buckets import BucketClient, OnReceipt
from dynamo.client.client import Client
from dynamo.client.datatypes.keys import Fetched
from dynamo.client.errors import Refused, Unavailable
from dynamo.client.options import GetOptions, PutOptions, ReadOptions, UpdateOptions
from dynamo.client.sessions import Session
from dynamo.client.values import Context, Found, covers_no_write
from dynamo.core.values import Value
from dynamo.credentials import NO_LOGIN, CredentialOptions
from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    OutOfSpace,
    QuorumError,
    RequestError,
)

NEVER_RETURNED: Final = "it had not returned when the load ended"

_ENTRY: Final = ("lab_bin", "all")
_ERROR_CHARACTERS_MAX: Final = 200

_Result = TypeVar("_Result")


class LabRequestTarget(NamedTuple):
    """A key that a workload requests in a mode, and the node that is asked."""

    mode: ConsistencyMode
    workload: str
    bucket: str
    key: str
    node: str


class _Answer(NamedTuple):
    """The fields that are recorded for a successful request."""

    status: int = 204
    shown: tuple[str, ...] | None = None
    context: Context | None = None
    shown_deleted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LabReply:
    """The result of one request.

    Attributes:
        index: the index of its operation in the history.
        shown: the returned values; None if the request does not return values, or failed.
        context: the causal context for a following write; None if the response had none.
        error: the node that was asked and why the request failed; "" if it succeeded.
    """

    index: int
    outcome: RequestOutcome
    shown: tuple[str, ...] | None = None
    context: Context | None = None
    error: str = ""

    @property
    def is_ok(self) -> bool:
        """Whether it succeeded."""
        return self.outcome is RequestOutcome.OK


class TrialRequests:
    """The requests of all clients of a trial, numbered in the order in which they were sent.

    Attributes:
        clock_s: seconds since the trial began.
        lists: the key listings that were received completely.
        acknowledged: an event that each acknowledged write sets; a waiter clears it first.
        skipped_steps: the workload steps that sent nothing, because their keys were busy.
    """

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self.clock_s = clock_s
        self.lists: list[KeyList] = []
        self.acknowledged = asyncio.Event()
        self.skipped_steps = 0
        self._operations: list[Operation] = []
        self._under_way: set[int] = set()
        self._writes = Counter[str]()

    def operations(self) -> tuple[Operation, ...]:
        """All operations so far, sorted by `index`.

        Those still in flight have an unknown outcome, and the current time as their return time.
        """
        now_s = self.clock_s()
        return tuple(
            replace(operation, returned_s=now_s)
            if operation.index in self._under_way
            else operation
            for operation in self._operations
        )

    def add_note(self, index: int, note: str) -> None:
        """Add a note to an operation that has returned."""
        self._operations[index] = replace(self._operations[index], note=note)

    @property
    def count_in_flight(self) -> int:
        """The number of requests that have not returned."""
        return len(self._under_way)

    def next_write_number(self, client: str) -> int:
        """Allocate the number of a client's next write. Each client counts from 1."""
        self._writes[client] += 1
        return self._writes[client]

    def invoke(
        self,
        client: "LabClient",
        action: Action,
        target: LabRequestTarget,
        intended_s: float | None = None,
        *,
        written: str | None = None,
        based_on: int | None = None,
        note: str = "",
    ) -> Operation:
        """Record that a request is sent. Its outcome is unknown until `end` is called."""
        invoked_s = self.clock_s()
        operation = Operation(
            index=len(self._operations),
            workload=target.workload,
            mode=target.mode.name,
            client=client.name,
            side=client.side,
            node=target.node,
            action=action,
            bucket=target.bucket,
            key=target.key,
            intended_s=invoked_s if intended_s is None else intended_s,
            invoked_s=invoked_s,
            returned_s=invoked_s,
            outcome=RequestOutcome.INFO,
            error=NEVER_RETURNED,
            written=written,
            based_on=based_on,
            note=note,
        )
        self._operations.append(operation)
        self._under_way.add(operation.index)
        return operation

    def end(
        self,
        operation: Operation,
        outcome: RequestOutcome,
        *,
        status: int | None = None,
        error: str | None = None,
        acks: int | None = None,
        shown: tuple[str, ...] | None = None,
        shown_deleted: bool = False,
    ) -> None:
        """Record the outcome of a request."""
        self._under_way.remove(operation.index)
        self._operations[operation.index] = replace(
            operation,
            returned_s=self.clock_s(),
            outcome=outcome,
            status=status,
            error=error,
            acks=acks,
            shown=shown,
            shown_deleted=shown_deleted,
        )
        if operation.is_write and outcome is RequestOutcome.OK:
            self.acknowledged.set()


class LabClient:
    """A client that records each request and its outcome. Use it inside `async with`.

    Failures are recorded, not raised. Only an invalid request raises, which is a bug in the lab.

    Attributes:
        name: its name in the history.
        base: the name of the client whose connections and state it shares. That is its own name,
            unless it is a copy from `copy_for_lane`.
        side: its side of the experiment's network partition.
        nodes: the nodes that it may send requests to.
        timeout_s: how long it waits for a response.
        redis: its Redis client.
    """

    def __init__(
        self,
        name: str,
        side: str,
        urls: Mapping[str, str],
        history: TrialRequests,
        timeout_s: float,
        login: CredentialOptions = NO_LOGIN,
        redis: RedisServers | None = None,
    ) -> None:
        """Configure the client. `urls` are by node, and `login` is for a secured cluster."""
        self.name = self.base = name
        self.side = side
        self.nodes = tuple(urls)
        self.timeout_s = timeout_s
        self.history = history
        self.redis = LabRedisClient(redis or RedisServers(), timeout_s)
        self._urls = dict(urls)
        self._login = login
        self._clients: dict[str, Client] = {}
        self._buckets: dict[tuple[str, str, str], BucketClient] = {}
        self._sessions = defaultdict[tuple[str, str], Session](Session)
        self._open = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._open.push_async_callback(self.redis.aclose)
        for node, url in self._urls.items():
            client = Client([url], timeout_s=self.timeout_s, rest_s=0.0, **self._login)
            self._clients[node] = await self._open.enter_async_context(client)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._open.aclose()

    def copy_for_lane(self, number: int) -> "LabClient":
        """A copy of this client, named `<base>.<number>`, for one of its concurrent requests."""
        lane = copy.copy(self)
        lane.name = f"{self.base}.{number}"
        return lane

    def copy_for_bulk_requests(
        self, target: LabRequestTarget, owner: asyncio.TaskGroup
    ) -> "LabClient":
        """A copy of this client for one bucket and node, which batches its concurrent requests."""
        joined = cast("BucketClient", BulkBucket(self._bucket(target), owner))
        client = copy.copy(self)
        which = (target.node, target.mode.bucket_type, target.bucket)
        client.nodes = (target.node,)
        client._buckets = {which: joined}
        return client

    def draw_node(self, rng: Random) -> str:
        """Choose at random one of the nodes that this client may send requests to."""
        return rng.choice(self.nodes)

    async def get(
        self,
        target: LabRequestTarget,
        *,
        intended_s: float | None = None,
        note: str = "",
        on_receipt: OnReceipt | None = None,
    ) -> LabReply:
        """Read a key, with the quorum and the bucket type of the target's mode.

        `intended_s` is when the request was due; None for now. With `on_receipt` the request waits
        for all replicas except stragglers, and reports what each did.
        """
        asked = self.history.invoke(self, Action.GET, target, intended_s, note=note)
        door = self._bucket(target, on_receipt)
        # An experiment judges what the store answers, including a miss that stand-ins report.
        options: GetOptions = {**_read_options(target.mode), "allow_partial": True}
        if target.mode.conflicts.is_datatype:
            key = door.counter if target.mode.conflicts is Conflicts.COUNTER else door.set
            work: Awaitable[Fetched[Any]] = key(target.key).get(**options)
            return await self._record(asked, work, _answer_of_datatype)
        options["session"] = self._session(target)
        return await self._record(asked, door.get(target.key, **options), _answer_of_values)

    async def add(
        self,
        target: LabRequestTarget,
        *,
        intended_s: float | None = None,
        by: int = 1,
        ttl_s: float | None = None,
        note: str = "",
    ) -> LabReply:
        """Increment a counter, or add a new member to a set. It is recorded as a PUT.

        An increment with `ttl_s` must be stored by a primary, and returns the counter's new value.
        """
        name = f"{self.name}:{self.history.next_write_number(self.name)}"
        asked = self.history.invoke(self, Action.PUT, target, intended_s, written=name, note=note)
        door = self._bucket(target)
        mode = target.mode
        key = target.key
        how = cast("UpdateOptions", _write_options(mode))
        if mode.conflicts is Conflicts.SET:
            return await self._record(asked, door.set(key).add(name, **how))
        if ttl_s is None:
            return await self._record(asked, door.counter(key).increment(by, **how))
        how |= UpdateOptions(ttl_s=ttl_s, r=mode.r, pw=mode.pw or 1)
        work = door.counter(key).increment(by, **how)
        return await self._record(asked, work, lambda total: _Answer(200, (str(total),)))

    async def put(
        self,
        target: LabRequestTarget,
        *,
        based_on: LabReply | None = None,
        payload: str = "",
        filler_bytes: int = 0,
        if_none_match: bool = False,
        returning: bool = False,
        ttl_s: float | None = None,
        indexed: bool = False,
        intended_s: float | None = None,
        note: str = "",
        on_receipt: OnReceipt | None = None,
    ) -> LabReply:
        """Write a self-describing `TaggedValue` that replaces the values in `based_on`.

        `based_on` is the reply whose context is sent along; without one, or if it has no context,
        the write is blind. `payload` is the workload's content, and `filler_bytes` pads the value.
        With `if_none_match` the write fails if the key has a value. With `returning` the reply has
        the key's values after the write, and a context for the next one. With `ttl_s` the value
        expires. Queries find it if it is `indexed`. The other arguments are as for `get`.
        """
        key = target.key
        number = self.history.next_write_number(self.name)
        written = TaggedValue(key, self.name, number, payload, filler_bytes)
        context = based_on.context if based_on else None
        basis = based_on.index if based_on and context is not None else None
        asked = self.history.invoke(
            self, Action.PUT, target, intended_s, written=str(written), based_on=basis, note=note
        )
        value = Value(
            body=written.body,
            content_type=written.content_type,
            meta=written.meta,
            indexes=(_ENTRY,) if indexed else (),
        )
        door = self._bucket(target, on_receipt)
        options = _write_options(target.mode)
        options["ttl_s"] = ttl_s
        options["session"] = self._session(target)
        if returning:
            shows = door.put_returning(
                key, value, context=context, if_none_match=if_none_match, **options
            )
            return await self._record(asked, shows, _answer_of_values)
        stores = door.put(key, value, context=context, if_none_match=if_none_match, **options)
        return await self._record(asked, stores)

    async def delete(self, target: LabRequestTarget, *, based_on: LabReply) -> LabReply:
        """Delete the values that the earlier reply `based_on` showed.

        A context is required. Without one, the history could not tell which values were deleted.

        Raises:
            BadRequest: `based_on` gave no context; there was nothing to delete.
        """
        key = target.key
        mode = target.mode
        if based_on.context is None:
            raise BadRequest(f"cannot delete {key}: the preceding read returned no context")
        name = f"{key} deleted by {self.name}, {self.history.next_write_number(self.name)}"
        asked = self.history.invoke(
            self, Action.DELETE, target, written=name, based_on=based_on.index
        )
        options: dict[str, Any] = {**_read_options(mode), **_write_options(mode)}
        options["session"] = self._session(target)
        work = self._bucket(target).delete(key, context=based_on.context, **options)
        return await self._record(asked, work)

    async def touch(self, target: LabRequestTarget, *, ttl_s: float) -> LabReply:
        """Set a value's TTL to `ttl_s`. Status 404 is recorded if the key has no value."""
        asked = self.history.invoke(self, Action.GET, target, note=TOUCH)
        mode = target.mode
        how = cast("UpdateOptions", {**_read_options(mode), **_write_options(mode), "ttl_s": ttl_s})
        work = self._bucket(target).touch(target.key, **how)
        return await self._record(asked, work, lambda is_there: _Answer(204 if is_there else 404))

    async def list_keys(self, target: LabRequestTarget, *, query: bool = False) -> None:
        """List the target's bucket, or `query` its indexed keys. A failure is not recorded."""
        door = self._bucket(target)
        clock_s = self.history.clock_s
        invoked_s = clock_s()
        with suppress(DynamoError):
            listing = partial(door.query, *_ENTRY) if query else door.list_keys
            keys = tuple([key async for key in listing(timeout_s=self.timeout_s)])
            self.history.lists.append(
                KeyList(
                    node=target.node,
                    bucket=target.bucket,
                    invoked_s=invoked_s,
                    returned_s=clock_s(),
                    keys=keys,
                    is_query=query,
                )
            )

    async def run_program(
        self, asked: Operation, program: Callable[[Client], Awaitable[tuple[str, ...] | None]]
    ) -> LabReply:
        """Record several requests to one node as one operation. `program` returns its `shown`."""
        work = program(self._clients[asked.node])
        return await self._record(asked, work, lambda shown: _Answer(200 if shown else 204, shown))

    def _session(self, target: LabRequestTarget) -> Session | None:
        """The session of this client name and bucket; None if the mode has no session tokens."""
        return self._sessions[self.name, target.bucket] if target.mode.token else None

    def _bucket(
        self, target: LabRequestTarget, on_receipt: OnReceipt | None = None
    ) -> BucketClient:
        which = node, bucket_type, bucket = target.node, target.mode.bucket_type, target.bucket
        if on_receipt is not None:
            return self._clients[node].bucket(
                bucket, bucket_type=bucket_type, on_receipt=on_receipt
            )
        if which not in self._buckets:
            self._buckets[which] = self._clients[node].bucket(bucket, bucket_type=bucket_type)
        return self._buckets[which]

    async def _record(
        self,
        asked: Operation,
        work: Awaitable[_Result],
        interpret: Callable[[_Result], _Answer] = lambda _: _Answer(),
    ) -> LabReply:
        """Wait for a request, and record how it ended."""
        try:
            status, shown, context, is_deleted = interpret(await work)
        except DynamoError as error:
            return self._failed(asked, error)
        self.history.end(
            asked, RequestOutcome.OK, status=status, shown=shown, shown_deleted=is_deleted
        )
        return LabReply(index=asked.index, outcome=RequestOutcome.OK, shown=shown, context=context)

    def _failed(self, asked: Operation, error: DynamoError) -> LabReply:
        if isinstance(error, BadRequest) and not isinstance(error, Refused):
            raise error  # the client rejected it before sending: a bug in the lab
        outcome = RequestOutcome.FAIL if error.definite else RequestOutcome.INFO
        status = _status(error)
        acks = error.acks if isinstance(error, RequestError | Unavailable) else None
        text = " ".join(str(error).split())[:_ERROR_CHARACTERS_MAX] or type(error).__name__
        self.history.end(
            asked,
            outcome,
            status=status,
            error=text,
            acks=acks if asked.is_write and status is not None else None,
        )
        return LabReply(index=asked.index, outcome=outcome, error=f"{asked.node}: {text}")


def _read_options(mode: ConsistencyMode) -> ReadOptions:
    return {"r": mode.r, "pr": mode.pr or None, "sloppy_quorum": mode.sloppy}


def _write_options(mode: ConsistencyMode) -> PutOptions:
    # Without `dw`, a write would wait for a quorum of disks while it can, which hides a small `w`.
    return {"w": mode.w, "dw": mode.w, "pw": mode.pw or None, "sloppy_quorum": mode.sloppy}


def _answer_of_values(found: Found) -> _Answer:
    shown = tuple(
        verified_value_name(value.body, value.content_type, value.meta) for value in found.values
    )
    # A context that covers a write, but comes with a tombstone or without a value, covers a delete.
    has_gap = not shown or len(found.siblings) > len(shown)
    is_deleted = has_gap and not covers_no_write(found.context)
    return _Answer({0: 404, 1: 200}.get(len(found.siblings), 300), shown, found.context, is_deleted)


def _answer_of_datatype(found: Fetched[Any]) -> _Answer:
    """Record a counter's value, or a set's members."""
    shown = (str(found.value),) if isinstance(found.value, int) else tuple(sorted(found.value))
    return _Answer(200 if found.exists else 404, shown)


def _status(error: DynamoError) -> int | None:
    """The HTTP status of an error; None if no response arrived."""
    if isinstance(error, Refused | Unavailable):
        return error.status
    # Only a timeout reported by the node has the default message; a client-side timeout does not.
    if isinstance(error, DeadlineExceeded):
        return 503 if str(error) == str(DeadlineExceeded()) else None
    if isinstance(error, OutOfSpace):
        return 507
    return 503 if isinstance(error, QuorumError) else None
