"""Reads, writes, touches and deletes of objects: quorums and TTLs, limits, conditions.

Arguments that all requests have:

    asked        the parts of the quorum that the client chose; the bucket gives the others
    timeout_s    for the whole request
    trace        from `new_trace`, if the client wants a receipt
    session      from `session`, if the client sent a token; the request brings it up to date
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from dynamo.api.buckets import Buckets
from dynamo.api.expiry import expires_at_ms
from dynamo.api.large_reads import VALUE_BYTES, LargeReads, view_in_steps
from dynamo.api.views import ObjectView, view_of
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.join import content_of, time_for, values_of
from dynamo.core.ids import Key
from dynamo.core.session_tokens import Session
from dynamo.core.siblings import Context, Siblings
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DeadlineExceeded, ObjectTooLarge
from dynamo.node.node import Node
from dynamo.node.requests.reads.read import ReadReport
from dynamo.node.requests.touching import touch
from dynamo.node.requests.tracing import Trace as Trace
from dynamo.node.stats import Counters

_ENTRY_BYTES: Final = 4  # about what the encoding of a value adds to each text

Condition = Callable[[ObjectView], bool]
"""Whether a write may be made to this object. Checked by a read before the write, so it is no
compare-and-swap: two writes can pass it at the same time, and then become siblings."""


class ConditionFailed(BadRequest):
    """The condition of a write does not hold for the object in `view`."""

    def __init__(self, view: ObjectView) -> None:
        super().__init__("the condition does not hold")
        self.view = view


class Stored(NamedTuple):
    """The result of a write.

    Attributes:
        view: the object after it, if the client asked for that.
        left_ms: the time until the value expires; None if it does not.
    """

    view: ObjectView | None = None
    left_ms: int | None = None


_STORED: Final = Stored()


class Deleted(NamedTuple):
    """The result of a delete.

    Attributes:
        was_there: False if no context was given and no value found; nothing is stored then.
        is_from_stand_ins: no primary has answered that read.
    """

    was_there: bool
    is_from_stand_ins: bool


class Objects:
    """Requests for single objects.

    All raise `UnknownBucketType`, `QuorumTooLarge`, and what `Coordinator` raises.
    """

    def __init__(self, node: Node, buckets: Buckets, large: LargeReads) -> None:
        self._node = node
        self._counters = node.stats.counters
        self._cluster_ms = node.cluster_ms
        self._sure_ms = node.time.sure_ms
        self._coordinator = node.coordinator
        self._properties = buckets.properties
        self._stopwatch_s = node.stopwatch_s
        self._bytes_max = node.config.object_bytes_max
        self._large = large

    def new_trace(self) -> Trace:
        """A record of what the replicas answer, from which a receipt is made."""
        return Trace(self._stopwatch_s)

    def session(self, tokens: str) -> Session:
        """The session of a client's token.

        Raises:
            BadRequest: it is no token.
            LevelTooLow: the cluster is at level 1.
        """
        self._node.view.require_level(2, "a session token")
        return Session.of(tokens)

    async def get(
        self,
        key: Key,
        asked: RequestOptions,
        timeout_s: float,
        trace: Trace | None = None,
        session: Session | None = None,
        *,
        is_counted: bool = True,
    ) -> ObjectView:
        """Read an object, and count it as a hit or a miss.

        Raises:
            Overloaded: too many large values are being read.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        quorum, report, large = properties.read_quorum(asked), ReadReport(), self._large
        if has_turn := large.expects(key):
            await large.begin()
        try:
            state = await self._coordinator.get(
                key, quorum, timeout_s=timeout_s, trace=trace, report=report, session=session
            )
            conflicts, by_stand_ins = properties.conflicts, not report.primaries
            if report.size_bytes <= VALUE_BYTES:
                view = view_of(state, conflicts, self._sure_ms, by_stand_ins=by_stand_ins)
            else:
                view = await view_in_steps(state, conflicts, self._sure_ms, by_stand_ins)
                if any(len(value.body) > VALUE_BYTES for _, value in view.values):
                    large.note(key)
        finally:
            if has_turn:
                large.end()
        if is_counted:
            count_read(self._counters, view)
        return view

    async def content(self, key: Key, timeout_s: float) -> Content | None:
        """What a key holds as a data type. As `get`, but without the cost of a view and context."""
        quorum = self._properties(key.bucket_type, key.bucket).read_quorum()
        if self._large.expects(key):
            try:
                async with asyncio.timeout(timeout_s), self._large.turn():
                    state = await self._coordinator.get(key, quorum, timeout_s=timeout_s)
            except TimeoutError:  # the wait for the turn counts too
                raise DeadlineExceeded(definite=True) from None
        else:
            state = await self._coordinator.get(key, quorum, timeout_s=timeout_s)
        return self._content_of(key, state)

    async def contents(self, keys: Sequence[Key], until_s: float) -> dict[Key, Content | None]:
        """`content` for those of up to 64 distinct keys that a page can read together."""
        bucket = keys[0][:2]
        keys = [key for key in keys if key[:2] == bucket and not self._large.expects(key)]
        quorum = self._properties(*bucket).read_quorum()
        states = await self._coordinator.get_page(keys, quorum, until_s)
        return {key: self._content_of(key, state) for key, state in states.items()}

    def _content_of(self, key: Key, state: Siblings) -> Content | None:
        values = values_of(state)
        content = content_of(values, time_for(values, self._sure_ms))
        if values and len(values[0].body) > VALUE_BYTES:
            self._large.note(key)
        if content is not None:
            self._counters.read_hits += 1
        else:
            self._counters.read_misses += 1
            self._counters.read_expired += not all(value.deleted for value in values)
        return content

    async def require(
        self,
        key: Key,
        condition: Condition,
        asked: RequestOptions,
        timeout_s: float,
        trace: Trace | None = None,
        session: Session | None = None,
    ) -> float:
        """Check the condition of the `put` or `delete` that follows. Returns the seconds left.

        It is a step of its own, so that a door need not take in a value that will be refused.

        Raises:
            ConditionFailed: it does not hold.
        """
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + timeout_s
        view = await self.get(key, asked, timeout_s, trace, session, is_counted=False)
        remaining_s = deadline_s - clock_s()
        if remaining_s <= 0:
            raise DeadlineExceeded(definite=True)
        if not condition(view):
            raise ConditionFailed(view)
        return remaining_s

    async def put(
        self,
        key: Key,
        value: Value,
        context: Context | None,
        asked: RequestOptions,
        timeout_s: float,
        trace: Trace | None = None,
        session: Session | None = None,
        *,
        return_object: bool = False,
    ) -> Stored:
        """Store a value, which replaces what `context` covers.

        It expires after the TTL of the request, or else of the bucket.

        Raises:
            BadRequest, LevelTooLow: as for `expires_at_ms`.
            ObjectTooLarge: the value with its metadata exceeds `object_bytes_max`.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        quorum = properties.write_quorum(asked)
        check_size(value, self._bytes_max)
        if len(value.body) > VALUE_BYTES:
            self._large.note(key)
        if (at_ms := expires_at_ms(self._node, properties, asked)) is not None:
            value = replace(value, expires_at_ms=at_ms)
        written = await self._coordinator.put(
            key,
            value,
            context,
            quorum,
            properties.conflicts,
            timeout_s=timeout_s,
            return_state=return_object,
            trace=trace,
            session=session,
        )
        if return_object and written.state is not None:
            view = view_of(written.state, properties.conflicts, self._cluster_ms)
            return Stored(view, self._left_ms(at_ms))
        return _STORED if at_ms is None else Stored(None, self._left_ms(at_ms))

    async def touch(
        self,
        key: Key,
        asked: RequestOptions,
        timeout_s: float,
        trace: Trace | None = None,
        session: Session | None = None,
    ) -> Stored | None:
        """Let an object expire after the TTL of the request or bucket. None if there is no value.

        Raises:
            BadRequest: neither has a TTL.
            LevelTooLow: the cluster is at level 1.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        quorums = properties.read_quorum(asked), properties.write_quorum(asked)
        if asked.ttl_s is None and not properties.lifetime.ttl_s:
            raise BadRequest("a touch needs a ttl_s, in the request or as a property of the bucket")
        self._node.view.require_level(2, "expiry")
        at_ms = expires_at_ms(self._node, properties, asked)
        is_touched = await touch(
            self._coordinator,
            self._sure_ms,
            key,
            at_ms,
            quorums,
            properties.conflicts,
            timeout_s=timeout_s,
            trace=trace,
            session=session,
        )
        return Stored(None, self._left_ms(at_ms)) if is_touched else None

    def _left_ms(self, at_ms: int | None) -> int | None:
        return None if at_ms is None else max(at_ms - self._cluster_ms(), 0)

    async def delete(
        self,
        key: Key,
        context: Context | None,
        asked: RequestOptions,
        timeout_s: float,
        trace: Trace | None = None,
        session: Session | None = None,
    ) -> Deleted:
        """Delete what `context` covers, or without it what a read finds."""
        properties, report = self._properties(key.bucket_type, key.bucket), ReadReport()
        was_there = await self._coordinator.delete(
            key,
            context,
            *properties.delete_quorums(asked),
            properties.conflicts,
            timeout_s=timeout_s,
            trace=trace,
            report=report,
            session=session,
        )
        return Deleted(was_there, not (was_there or report.primaries))


def count_read(counters: Counters, view: ObjectView) -> None:
    """Count the read of a client as a hit or a miss."""
    if view.exists:
        counters.read_hits += 1
    else:
        counters.read_misses += 1
        counters.read_expired += view.expired > 0


def check_size(value: Value, bytes_max: int) -> None:
    """Raise `ObjectTooLarge` if a value with its metadata exceeds `bytes_max`."""
    if (size_bytes := value_bytes(value)) > bytes_max:
        raise ObjectTooLarge(f"an object has at most {bytes_max} bytes, got {size_bytes}")


def value_bytes(value: Value) -> int:
    """The size of a value as it is stored, body and metadata, to within a few bytes."""
    size_bytes = len(value.body) + len(value.content_type) + len(value.content_encoding)
    if not (value.meta or value.indexes or value.links):
        return size_bytes + 2 * _ENTRY_BYTES
    texts = [text for entry in (*value.meta, *value.indexes) for text in entry]
    size_bytes += sum([len(text.encode("utf-8", "surrogateescape")) for text in texts])
    size_bytes += sum([len(name) for link in value.links for name in link])
    return size_bytes + _ENTRY_BYTES * (2 + len(texts) + 3 * len(value.links))
