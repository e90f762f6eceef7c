"""Reads, writes and deletes of many keys of one bucket, with a result for each key.

Nothing is atomic: each key fares as in a request of its own (`objects.py`), and counts as one for
admission. What is wrong for all keys is raised before any is touched. A key that is named twice is
read once, and written or deleted twice, in order.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from typing import Final, NamedTuple, TypeVar

import msgspec

from dynamo.api.admission import Admission
from dynamo.api.buckets import Buckets
from dynamo.api.expiry import expires_at_ms
from dynamo.api.large_reads import VALUE_BYTES, LargeReads
from dynamo.api.objects import Deleted, Stored, check_size, count_read, value_bytes
from dynamo.api.views import ObjectView, view_of
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.bulk import BYTES_MAX
from dynamo.core.ids import Bucket, Key, encode_bucket
from dynamo.core.lifetimes import lifetime_errors
from dynamo.core.quorum import Conflicts, ReadQuorum
from dynamo.core.siblings import EMPTY, Context, Siblings
from dynamo.core.values import Value
from dynamo.errors import (
    BadRequest,
    CodecError,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    ObjectTooLarge,
    Overloaded,
    QuorumError,
)
from dynamo.node.node import Node

_STORED: Final = Stored()
_NEVER_WRITTEN: Final = view_of(EMPTY, Conflicts.SIBLINGS, lambda: 0)

_Item = TypeVar("_Item")
_Done = TypeVar("_Done")


class Put(NamedTuple):
    """One write. Its `ttl_s`, if given, takes the place of the request's."""

    key: bytes
    value: Value
    context: Context | None = None
    ttl_s: float | None = None


class Delete(NamedTuple):
    """One delete."""

    key: bytes
    context: Context | None = None


_Write = TypeVar("_Write", Put, Delete)


class Bulk:
    """Requests for many objects. All raise `BadRequest` and `Overloaded`, both definite."""

    def __init__(
        self, node: Node, buckets: Buckets, admission: Admission, large: LargeReads
    ) -> None:
        self._node = node
        self._coordinator = node.coordinator
        self._buckets = buckets
        self._admission = admission
        self._large = large
        self._clock_s = asyncio.get_running_loop().time

    async def get(
        self, bucket: Bucket, names: Sequence[bytes], asked: RequestOptions, timeout_s: float
    ) -> list[ObjectView | DynamoError]:
        """Read objects. Those whose values no longer fit into `BYTES_MAX` fail."""
        properties, deadline_s = self._properties(bucket), self._clock_s() + timeout_s
        quorum = properties.read_quorum(asked)
        keys = [Key(*bucket, name) for name in dict.fromkeys(names)]

        def read(keys: list[Key], quorum: ReadQuorum) -> Awaitable[list[Siblings | DynamoError]]:
            left_s = deadline_s - self._clock_s()
            return self._coordinator.get_many(keys, quorum, timeout_s=left_s, bytes_max=BYTES_MAX)

        with self._admitted(len(names)):
            async with self._large.turn() if any(map(self._large.expects, keys)) else nullcontext():
                states = await _primaries_first(read, keys, quorum)
        views = {
            key.key: self._view(key, state, properties, by_stand_ins)
            for key, (state, by_stand_ins) in zip(keys, states, strict=True)
        }
        results = [views[name] for name in names]
        return results if len(keys) == len(names) else _within_bytes_max(results)

    def _view(
        self, key: Key, state: Siblings | DynamoError, properties: Properties, by_stand_ins: bool
    ) -> ObjectView | DynamoError:
        if isinstance(state, DynamoError):
            return state
        view = _NEVER_WRITTEN  # the usual case of an import
        try:
            if state.entries or by_stand_ins:
                now_ms = self._node.time.sure_ms
                view = view_of(state, properties.conflicts, now_ms, by_stand_ins=by_stand_ins)
        except (CodecError, NotReady) as error:
            return error
        count_read(self._node.stats.counters, view)
        if view.exists and len(view.values[0][1].body) > VALUE_BYTES:
            self._large.note(key)
        return view

    async def put(
        self, bucket: Bucket, puts: Sequence[Put], asked: RequestOptions, timeout_s: float
    ) -> list[Stored | DynamoError]:
        """Store values, each of which replaces what its context covers."""
        properties, deadline_s = self._properties(bucket), self._clock_s() + timeout_s
        quorum = properties.write_quorum(asked)

        async def store(puts: list[Put]) -> list[Stored | DynamoError]:
            values = [self._to_store(put, properties, asked) for put in puts]
            writes = [
                (Key(*bucket, put.key), value, put.context)
                for put, value in zip(puts, values, strict=True)
                if isinstance(value, Value)
            ]
            left_s = deadline_s - self._clock_s()
            errors = iter(
                await self._coordinator.put_many(
                    writes, quorum, properties.conflicts, timeout_s=left_s
                )
            )
            now_ms = self._node.cluster_ms()
            return [
                next(errors) or _stored(value, now_ms) if isinstance(value, Value) else value
                for value in values
            ]

        return await self._in_order(store, puts, deadline_s)

    def _to_store(
        self, put: Put, properties: Properties, asked: RequestOptions
    ) -> Value | DynamoError:
        """The value of a write with its instant of expiry, or why it is refused."""
        value = put.value
        try:
            check_size(value, self._node.config.object_bytes_max)
            if put.ttl_s is not None:
                if wrong := lifetime_errors({"ttl_s": put.ttl_s}):
                    raise BadRequest(f"ttl_s {wrong['ttl_s']}")
                asked = msgspec.structs.replace(asked, ttl_s=put.ttl_s)
            at_ms = expires_at_ms(self._node, properties, asked)
        except DynamoError as error:
            return error.with_traceback(None)
        return value if at_ms is None else replace(value, expires_at_ms=at_ms)

    async def delete(
        self, bucket: Bucket, deletes: Sequence[Delete], asked: RequestOptions, timeout_s: float
    ) -> list[Deleted | DynamoError]:
        """Delete what each context covers, or without one what a read finds."""
        properties, deadline_s = self._properties(bucket), self._clock_s() + timeout_s
        read_quorum, write_quorum = properties.delete_quorums(asked)

        def attempt(deletes: list[Delete], read: ReadQuorum) -> Awaitable[list[bool | DynamoError]]:
            return self._coordinator.delete_many(
                [(Key(*bucket, name), context) for name, context in deletes],
                read,
                write_quorum,
                properties.conflicts,
                timeout_s=deadline_s - self._clock_s(),
            )

        async def remove(deletes: list[Delete]) -> list[Deleted | DynamoError]:
            return [
                done if isinstance(done, DynamoError) else Deleted(done, by_stand_ins and not done)
                for done, by_stand_ins in await _primaries_first(attempt, deletes, read_quorum)
            ]

        return await self._in_order(remove, deletes, deadline_s)

    async def _in_order(
        self,
        run: Callable[[list[_Write]], Awaitable[list[_Done | DynamoError]]],
        writes: Sequence[_Write],
        deadline_s: float,
    ) -> list[_Done | DynamoError]:
        """Run writes in rounds, in which no key occurs twice: the n-th write of each key."""
        rounds: list[list[int]] = []
        counts: dict[bytes, int] = {}
        for place, write in enumerate(writes):
            earlier = counts.get(write.key, 0)
            counts[write.key] = earlier + 1
            if earlier == len(rounds):
                rounds.append([])
            rounds[earlier].append(place)
        done: list[_Done | DynamoError] = [DeadlineExceeded(definite=True)] * len(writes)
        with self._admitted(len(writes)):
            for places in rounds:
                if self._clock_s() >= deadline_s:
                    break
                results = await run([writes[place] for place in places])
                for place, result in zip(places, results, strict=True):
                    done[place] = result
        return done

    def _properties(self, bucket: Bucket) -> Properties:
        properties = self._buckets.properties(*bucket)
        encode_bucket(bucket)  # checks the length of its name
        return properties

    @contextmanager
    def _admitted(self, keys: int) -> Iterator[None]:
        """Count keys as requests in flight. The door has counted the first."""
        admission, more = self._admission, max(keys - 1, 0)
        if admission.in_flight > admission.limit:  # others began while the body arrived
            raise Overloaded("this node has too many requests in flight")
        admission.begin(more)
        try:
            yield
        finally:
            admission.end(more)


async def _primaries_first(
    run: Callable[[list[_Item], ReadQuorum], Awaitable[list[_Done | DynamoError]]],
    items: list[_Item],
    quorum: ReadQuorum,
) -> list[tuple[_Done | DynamoError, bool]]:
    """The result for each item, and whether its read may rest on stand-ins alone.

    The reads first need a primary. Those that find none are made again without that need.
    """
    first = replace(quorum, pr=1) if quorum.sloppy and not quorum.pr else quorum
    results = [(done, False) for done in await run(items, first)]
    again = [
        place
        for place, (done, _) in enumerate(results)
        if isinstance(done, QuorumError) and done.what == "PR" and first is not quorum
    ]
    if again:
        for place, done in zip(again, await run([items[p] for p in again], quorum), strict=True):
            results[place] = done, True
    return results


def _within_bytes_max(views: list[ObjectView | DynamoError]) -> list[ObjectView | DynamoError]:
    """Refuse the objects that do not fit into an answer which repeats some of them."""
    left_bytes = BYTES_MAX
    for place, view in enumerate(views):
        if isinstance(view, ObjectView):
            size_bytes = sum([value_bytes(v) + len(v.datatype_state) for _, v in view.values])
            if size_bytes <= left_bytes:
                left_bytes -= size_bytes
            else:
                views[place] = ObjectTooLarge(
                    f"an answer holds {BYTES_MAX} bytes of values: ask for this key again, or alone"
                )
    return views


def _stored(value: Value, now_ms: int) -> Stored:
    return _STORED if value.expires_at_ms is None else Stored(None, value.left_ms(now_ms))
