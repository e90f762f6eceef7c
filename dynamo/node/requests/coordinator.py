"""Coordinates the reads and writes of clients. Every node can do this (Dynamo 4.5, 6.4).

A read is coordinated by the node that receives it (`reads/reader.py`), a write by a primary of its
key (`writes/writer.py`). Writes go in pages (`writes/write_pages.py`), and so do the reads of a
request for many keys (`reads/read_pages.py`).
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from dynamo.core.codec import decode_clock, decode_value, encode_siblings, encode_value
from dynamo.core.conflicts import is_live
from dynamo.core.datatypes.join import content_of, holds_datatype, values_of
from dynamo.core.datatypes.operations import Update
from dynamo.core.datatypes.versions import Version, to_value
from dynamo.core.deaths import is_dead
from dynamo.core.ids import Key, NodeId, decode_key, encode_key
from dynamo.core.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.session_tokens import Session
from dynamo.core.siblings import Context, Siblings
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DynamoError, QuorumError
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.peers.epochs import Epochs
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.each import each
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.reads.read import ReadReport
from dynamo.node.requests.reads.reader import Reader
from dynamo.node.requests.reads.searching import Searching
from dynamo.node.requests.session_writes import sure_primaries, write_in_session
from dynamo.node.requests.slow_requests import SLOW_S, Kind, Observers, notable
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.updates.client_update import Applied, ClientUpdate, received_update
from dynamo.node.requests.updates.updater import Updater
from dynamo.node.requests.write_counts import WriteCounts
from dynamo.node.requests.writes.client_write import ClientWrite, received
from dynamo.node.requests.writes.forwarded import Forwarded
from dynamo.node.requests.writes.forwarding import Written
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.requests.writes.write_pages import PAGE_KEYS_MAX
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.stats import Stats
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import ForwardPut


class Coordinator:
    """Coordinates the requests that clients send to this node, and writes that peers forward.

    Attributes:
        get: reads a key; see `Reader.get`.
        get_many: see `Reader.get_many`.
        get_page: see `Reader.get_page`.
        on_notable: see `Observers`.
        on_sample: see `Observers`.
    """

    def __init__(
        self,
        env: Environment,
        view: ClusterView,
        time: ClusterTime,
        versions: VersionGenerator,
        replica: Replica,
        contexts: WholeContexts,
        searching: Searching,
        epochs: Epochs,
        stats: Stats,
        pacer: Pacer,
        wall_ms: Callable[[], int],
        *,
        state_bytes_max: int,
    ) -> None:
        self._env = env
        self._view = view
        self._epochs = epochs
        self._stats = stats
        self._clock_s = env.loop.time
        self._stopwatch_s = env.stopwatch_s
        self._wall_ms = wall_ms
        self._observers = observers = Observers(env.loop.time)
        self.on_notable, self.on_sample = observers.on_notable, observers.on_sample
        reader = Reader(env, view, replica, searching, epochs, stats, pacer, observers)
        self.get, self.get_many, self.get_page = reader.get, reader.get_many, reader.get_page
        self._counts = WriteCounts(stats, pacer, observers, env.stopwatch_s)
        self._counted = self._counts.counted
        self._writer = Writer(
            env, view, versions, replica, contexts, epochs, self._read_back, state_bytes_max
        )
        self._updater = Updater(env, view, time, self._writer, versions, self.get, state_bytes_max)

    async def put(
        self,
        key: Key,
        value: Value,
        context: Context | None,
        quorum: WriteQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        return_state: bool = False,
        trace: Trace | None = None,
        session: Session | None = None,
    ) -> Written:
        """Store `value`, which replaces the values that `context` covers.

        A forwarded write with a trace returns when its receipt is complete. This can be long after
        its quorum was met. A write with a session is added to that, and returns the state.

        Raises:
            BadRequest: the key is not valid or has too many siblings, or the value is too large to
                be sent between nodes; definite.
            QuorumError: too few replicas stored it or can be reached.
            DeadlineExceeded: the write took too long; replicas that have it keep it.
            OutcomeUnknown: the connection to its coordinator was lost, or the answer was invalid.
            Overloaded: this node has too much to do; definite.
        """
        put = ClientWrite(
            encode_key(key),
            encode_value(value),
            context or {},
            conflicts,
            quorum,
            self._clock_s() + timeout_s,
            return_state,
            trace,
        )
        kind: Kind = _kind_of(value) if value.deleted else "put"
        if session is None:
            return await self._counted(key, kind, put, self._writer.write)
        write = partial(write_in_session, self._writer, self._view, session)
        return await self._counted(key, kind, put, write)

    async def put_many(
        self,
        writes: Sequence[tuple[Key, Value, Context | None]],
        quorum: WriteQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
    ) -> list[DynamoError | None]:
        """`put` for distinct keys. Returns the error of each write."""
        until_s, errors = self._clock_s() + timeout_s, []
        for start in range(0, len(writes), PAGE_KEYS_MAX):
            page = writes[start : start + PAGE_KEYS_MAX]
            errors += await self._put_page(page, quorum, conflicts, until_s)
        return errors

    async def _put_page(
        self,
        writes: Sequence[tuple[Key, Value, Context | None]],
        quorum: WriteQuorum,
        conflicts: Conflicts,
        until_s: float,
    ) -> list[DynamoError | None]:
        began_s = self._stopwatch_s()
        errors: dict[Key, DynamoError] = {}
        puts: dict[Key, ClientWrite] = {}
        for key, value, context in writes:
            try:
                puts[key] = ClientWrite(
                    encode_key(key), encode_value(value), context or {}, conflicts, quorum, until_s
                )
            except BadRequest as error:
                errors[key] = error
        finishes = await self._writer.write_page([*puts.values()], until_s)
        left = dict(zip(puts, finishes, strict=True))
        self._counts.page([key for key, finish in left.items() if not finish], began_s)
        if unmet := [(key, finish) for key, finish in left.items() if finish]:
            ends = await each(unmet, lambda one: self._counted(one[0], "put", puts[one[0]], one[1]))
            for (key, _), end in zip(unmet, ends, strict=True):
                if isinstance(end, DynamoError):
                    errors[key] = end
        return [errors.get(key) for key, _, _ in writes]

    async def delete_many(
        self,
        deletes: Sequence[tuple[Key, Context | None]],
        read: ReadQuorum,
        write: WriteQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
    ) -> list[bool | DynamoError]:
        """`delete` for distinct keys."""
        until_s = self._clock_s() + timeout_s

        def delete(one: tuple[Key, Context | None]) -> Awaitable[bool]:
            return self.delete(*one, read, write, conflicts, timeout_s=until_s - self._clock_s())

        return await each(deletes, delete)

    async def update(
        self,
        key: Key,
        update: Update,
        read: ReadQuorum,
        write: WriteQuorum,
        *,
        timeout_s: float,
        is_ordered: bool = False,
        trace: Trace | None = None,
        session: Session | None = None,
    ) -> Applied:
        """Apply operations to a data type; `updates/updater.py` has the steps.

        Raises:
            LevelTooLow: the cluster has nodes that know no data types.
            OutcomeUnknown: also if an operation with one winner was contested.
            RequestError: as for `get` and `put`, or no replica has seen the update's context.
        """
        self._view.require_level(2, "a data type")
        deadline_s = self._clock_s() + timeout_s
        request = ClientUpdate(encode_key(key), update, read, write, deadline_s, is_ordered, trace)
        if session is not None:
            request.known = session.covering(request.key, {})
        applied = await self._counted(key, "put", request, self._updater.update)
        if session is not None and applied.clock:
            primaries = sure_primaries(self._view, request.key, write) if applied.acks else 0
            session.wrote(request.key, decode_clock(applied.clock), primaries)
        return applied

    async def delete(
        self,
        key: Key,
        context: Context | None,
        read: ReadQuorum,
        write: WriteQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        trace: Trace | None = None,
        report: ReadReport | None = None,
        session: Session | None = None,
    ) -> bool:
        """Store a tombstone that replaces what `context` covers, or without it what a read finds.

        Returns False if no context is given and the key has no value. Nothing is stored then,
        unless the value has expired: by another clock, or after a touch that is on its way, it may
        be alive. Nothing is read if too few replicas can be reached for the tombstone.

        Raises:
            RequestError: as for `get` and `put`.
        """
        deadline_s = self._clock_s() + timeout_s
        existed = True
        # The siblings of a data type are joined. Only a tombstone that says what it has seen
        # removes the entries that a concurrent update has carried on.
        seen = None
        if context is None:
            try:
                self._writer.check_reachable(key, write, trace)
            except QuorumError as error:
                self._stats.counters.writes_unmet += 1
                if self._observers.allows(error):
                    self._observers.report(notable(key, "delete", 0.0, error, None))
                raise
            state = await self.get(
                key, read, timeout_s=timeout_s, trace=trace, report=report, session=session
            )
            if not is_live(state):
                return False
            context = state.context()
            existed = not is_dead(encode_siblings(state), self._env.cluster_ms())
            if holds_datatype(state):
                seen = state.seen()
                existed = content_of(values_of(state), self._env.cluster_ms()) is not None
        elif conflicts is Conflicts.SIBLINGS and self._view.level >= 2:
            seen = await self._writer.whole(encode_key(key), context, write, deadline_s)
        tombstone = Value(body=b"", content_type="", modified_at_ms=self._wall_ms(), deleted=True)
        if seen:
            tombstone = to_value(Version(seen), tombstone.modified_at_ms)
        remaining_s = max(deadline_s - self._clock_s(), 0.0)
        await self.put(
            key,
            tombstone,
            context,
            write,
            conflicts,
            timeout_s=remaining_s,
            trace=trace,
            session=session,
        )
        return existed

    async def forwarded(self, request: Forwarded, deadline_s: float, by: NodeId) -> Reply:
        """Coordinate a write that a peer forwarded.

        Raises:
            CodecError: the peer's request does not decode.
            PlacementPassed: the key's replicas have changed; nothing was stored.
            DynamoError: as for `put`.
        """
        self._epochs.check(request)  # again, as this task began after the request had arrived
        trace = Trace(self._stopwatch_s) if request.trace else None
        put: ClientWrite | ClientUpdate
        if isinstance(request, ForwardPut):
            put = received(request, deadline_s, trace)
        else:
            put = received_update(request, deadline_s, trace)
        began_s, failure = self._stopwatch_s(), None
        try:
            if isinstance(put, ClientUpdate):
                return await self._updater.forwarded(put)
            return await self._writer.forwarded(put)
        except DynamoError as error:
            failure = error
            raise
        finally:
            took_s = self._stopwatch_s() - began_s
            if (failure or took_s >= SLOW_S) and put.account and self._observers.allows(failure):
                kind = _kind_of(decode_value(put.value)) if isinstance(put, ClientWrite) else "put"
                key = decode_key(put.key)
                self._observers.report(notable(key, kind, took_s, failure, put.account, by))
            del failure

    async def _read_back(self, put: ClientWrite) -> Siblings:
        """Read the key from so many replicas that at least one of them has the write."""
        n = put.quorum.n
        read = ReadQuorum(n=n, r=n - put.quorum.needed + 1, sloppy=put.quorum.sloppy)
        return await self.get(decode_key(put.key), read, timeout_s=put.deadline_s - self._clock_s())


def _kind_of(value: Value) -> Kind:
    return "delete" if value.deleted and not value.is_touch else "put"
