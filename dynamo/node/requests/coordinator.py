"""Coordinates the reads and writes of clients. Every node can do this (Dynamo 4.5, 6.4).

A read is coordinated by the node that receives it. A write is coordinated by a primary of its key,
because its new version continues from the primary's copy; other nodes forward it to one. If no
primary can be reached, the node that received the write coordinates it under a new actor
(`version_generator.py`).
"""

import asyncio
from collections.abc import Callable

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import (
    clock_of,
    encode_siblings,
    encode_value,
)
from dynamo.core.conflicts import is_live
from dynamo.core.ids import Key, NodeId, decode_key, encode_key
from dynamo.core.joint_quorum import write_tally
from dynamo.core.quorum import Conflicts, ReadQuorum, Verdict, WriteQuorum
from dynamo.core.receipts import encode_receipt
from dynamo.core.siblings import Context, Heads, Siblings
from dynamo.core.values import Value
from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    PlacementPassed,
    StorageError,
)
from dynamo.node.calls import Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.placement.epochs import Epochs
from dynamo.node.requests.client_write import ClientWrite, received
from dynamo.node.requests.forwarding import Forwarding, Written, readable
from dynamo.node.requests.reads import Read, ReadReport
from dynamo.node.requests.replica import Replica
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.version_generator import VersionGenerator
from dynamo.node.requests.whole_contexts import WholeContexts
from dynamo.node.requests.writes import Write, too_few_nodes
from dynamo.node.stats import Distribution, Stats
from dynamo.rpc.messages import ForwardPut, PutDone


class Coordinator:
    """Coordinates the requests that clients send to this node, and writes that peers forward."""

    def __init__(
        self,
        view: ClusterView,
        versions: VersionGenerator,
        replica: Replica,
        contexts: WholeContexts,
        epochs: Epochs,
        send: Send,
        stats: Stats,
        pacer: Pacer,
        clock_s: Callable[[], float],
        stopwatch_s: Callable[[], float],
        wall_ms: Callable[[], int],
        *,
        replica_timeout_s: float,
        read_repair: bool,
        stragglers_s_max: float,
        state_bytes_max: int,
    ) -> None:
        self._view = view
        self._versions = versions
        self._forwarding = Forwarding(
            view.me, epochs, self._read_back, stats.counters, clock_s, stopwatch_s
        )
        self._epochs = epochs
        self._replica = replica
        self._contexts = contexts
        self._send = send
        self._stats = stats
        self._pacer = pacer
        self._clock_s = clock_s
        self._stopwatch_s = stopwatch_s
        self._wall_ms = wall_ms
        self._replica_timeout_s = replica_timeout_s
        self._read_repair = read_repair
        self._stragglers_s_max = stragglers_s_max
        self._state_bytes_max = state_bytes_max

    # -- reads -----------------------------------------------------------------------------------

    async def get(
        self,
        key: Key,
        quorum: ReadQuorum,
        *,
        timeout_s: float,
        trace: Trace | None = None,
        report: ReadReport | None = None,
    ) -> Siblings:
        """The merged state of `key` on the replicas that answer; EMPTY if it was never written.

        Args:
            key: the key to read.
            quorum: the answers that are needed.
            timeout_s: limit for the whole read.
            trace: the record for the receipt, if the client wants one.
            report: filled in with facts about the read.

        Raises:
            BadRequest: the key is not valid.
            QuorumError: too few replicas answered or can be reached.
            DeadlineExceeded: the read took too long.
        """
        began_s = self._stopwatch_s()
        encoded = encode_key(key)
        counters = self._stats.counters
        counters.node_gets += 1
        self._stats.gets.add()
        self._stats.gets_at_work += 1
        until_s = self._clock_s() + timeout_s
        try:
            while True:
                route = self._view.route(encoded, quorum.n, sloppy=quorum.sloppy)
                try:
                    state = await self._read(encoded, route, quorum, until_s, trace, report)
                except PlacementPassed:
                    await self._after(route, until_s, definite=True)
                else:
                    self._stats.answered(state)
                    return state
        except DynamoError:
            counters.reads_unmet += 1
            raise
        finally:
            self._stats.gets_at_work -= 1
            self._record_latency(self._stats.get_latency, began_s)

    async def _read(
        self,
        key: bytes,
        route: Route,
        quorum: ReadQuorum,
        until_s: float,
        trace: Trace | None,
        report: ReadReport | None,
    ) -> Siblings:
        """Make a read with one placement.

        Raises:
            PlacementPassed: that has changed; the read has to be made anew.
            DynamoError: as for `get`.
        """
        notes = None if trace is None else trace.begin_read(self._view.me)
        read = Read(
            key,
            route,
            quorum,
            me=self._view.me,
            send=self._send,
            replica_timeout_s=self._replica_timeout_s,
            repair_until_s=self._repair_until_s(),
            counters=self._stats.counters,
            notes=notes,
        )
        deadline = asyncio.get_running_loop().call_at(until_s, read.expire)
        try:
            read.start()
            state = await read.done
        finally:
            deadline.cancel()
        if report is not None:
            read.fill(report)
        if notes is not None:
            if read.met:
                notes.met()
            notes.of_version(clock_of(encode_siblings(state)))
        return state

    async def _after(self, route: Route, until_s: float, *, definite: bool) -> None:
        """Wait for the placement after that of a route.

        Raises:
            DeadlineExceeded: it does not come in time.
        """
        if not await self._epochs.after(route.epoch, until_s):
            raise DeadlineExceeded(definite=definite)

    def _repair_until_s(self) -> float | None:
        return self._clock_s() + self._stragglers_s_max if self._read_repair else None

    def _record_latency(self, latency: Distribution, began_s: float) -> None:
        took_s = self._stopwatch_s() - began_s
        latency.add(took_s)
        self._pacer.observe(took_s)

    # -- writes ----------------------------------------------------------------------------------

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
    ) -> Written:
        """Store `value`, which replaces the values that `context` covers.

        A forwarded write with a trace returns when its receipt is complete. This can be long after
        its quorum was met.

        Raises:
            BadRequest: the key is not valid or has too many siblings, or the value is too large to
                be sent between nodes; definite.
            QuorumError: too few replicas stored it or can be reached.
            DeadlineExceeded: the write took too long; replicas that have it keep it.
            OutcomeUnknown: the connection to its coordinator was lost, or the answer was invalid.
            Overloaded: this node has too much to do; definite.
        """
        started_s, began_s = self._clock_s(), self._stopwatch_s()
        counters = self._stats.counters
        counters.node_puts += 1
        self._stats.puts.add()
        put = ClientWrite(
            encode_key(key),
            encode_value(value),
            context or {},
            conflicts,
            quorum,
            started_s + timeout_s,
            return_state,
            trace,
        )
        self._stats.puts_at_work += 1
        try:
            self._check_size(put.value)
            return await self._route(put)
        except DynamoError:
            counters.writes_unmet += 1
            raise
        finally:
            self._stats.puts_at_work -= 1
            if trace is None:  # otherwise the time includes the wait for the receipt
                self._record_latency(self._stats.put_latency, began_s)

    def _check_size(self, value: bytes) -> None:
        if len(value) > self._state_bytes_max and self._view.peers():
            raise BadRequest(
                f"the object has {len(value)} bytes, the most that can be sent between nodes is"
                f" {self._state_bytes_max}"
            )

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
    ) -> bool:
        """Store a tombstone that replaces what `context` covers, or without it what a read finds.

        Returns False, and stores nothing, if no context is given and the key has no value. Nothing
        is read if too few replicas can be reached for the tombstone.

        Raises:
            RequestError: as for `get` and `put`.
        """
        deadline_s = self._clock_s() + timeout_s
        if context is None:
            self._check_reachable(key, write, trace)
            state = await self.get(key, read, timeout_s=timeout_s, trace=trace, report=report)
            if not is_live(state):
                return False
            context = state.context()
        tombstone = Value(body=b"", content_type="", modified_at_ms=self._wall_ms(), deleted=True)
        remaining_s = max(deadline_s - self._clock_s(), 0.0)
        await self.put(
            key, tombstone, context, write, conflicts, timeout_s=remaining_s, trace=trace
        )
        return True

    def _check_reachable(self, key: Key, quorum: WriteQuorum, trace: Trace | None) -> None:
        """Check that enough nodes can be reached for a write, if this node would coordinate it.

        Writes that would be forwarded are not checked, because the other node may reach more.

        Raises:
            QuorumError: too few nodes can be reached; definite.
        """
        route = self._view.route(encode_key(key), quorum.n, sloppy=quorum.sloppy)
        if _coordinators(route) and not route.is_coordinator(self._view.me):
            return
        tally = write_tally(quorum, route.preference.sets)
        for node, stands_in_for in route.slots:
            tally.asked(primary=stands_in_for is None, place=stands_in_for or node)
        if tally.verdict is Verdict.LOST:
            self._stats.counters.writes_unmet += 1
            if trace is not None:
                trace.begin_write(self._view.me)
            raise too_few_nodes(tally)

    async def forwarded(self, request: ForwardPut, deadline_s: float) -> PutDone:
        """Coordinate a write that a peer forwarded.

        Raises:
            CodecError: the peer's request does not decode.
            DynamoError: as for `put`.
        """
        trace = Trace(self._stopwatch_s) if request.trace else None
        put = received(request, deadline_s, trace)
        try:
            done = await self._coordinate(put, self._route_of(put))
        except DynamoError as error:
            if trace is not None:
                await self._wait_for_receipt(trace, deadline_s)
                trace.attach_to(error)
            raise
        receipt = ""
        if trace is not None:
            await self._wait_for_receipt(trace, deadline_s)
            receipt = encode_receipt(trace.receipt())
        state = encode_siblings(done.state) if done.state else b""
        return PutDone(done.acks, state if len(state) <= self._state_bytes_max else b"", receipt)

    async def _wait_for_receipt(self, trace: Trace, deadline_s: float) -> None:
        """Wait for the missing answers of a forwarded write's receipt.

        Waits at most half of the remaining time. If the answer came too late for the node that
        forwarded the write, a stored write would be reported as unknown.
        """
        now_s = self._clock_s()
        await trace.whole(now_s + max(deadline_s - now_s, 0.0) / 2)

    def _route_of(self, put: ClientWrite) -> Route:
        return self._view.route(put.key, put.quorum.n, sloppy=put.quorum.sloppy)

    async def _route(self, put: ClientWrite) -> Written:
        """Coordinate here if this node is a primary, otherwise at a primary that accepts."""
        route = self._route_of(put)
        while not route.is_coordinator(self._view.me):
            try:
                done = await self._forwarding.to_one_of(_coordinators(route), put, route.epoch)
            except PlacementPassed:  # nothing was stored
                await self._after(route, put.deadline_s, definite=True)
                route = self._route_of(put)
                continue
            if done is not None:
                return done
            route = self._route_of(put)  # other nodes may be reachable now
            break
        return await self._coordinate(put, route)

    async def _read_back(self, put: ClientWrite) -> Siblings:
        """Read the key from so many replicas that at least one of them has the write."""
        n = put.quorum.n
        read = ReadQuorum(n=n, r=n - put.quorum.needed + 1, sloppy=put.quorum.sloppy)
        return await self.get(decode_key(put.key), read, timeout_s=put.deadline_s - self._clock_s())

    async def _coordinate(self, put: ClientWrite, route: Route) -> Written:
        if isinstance(put.context, Heads):
            put = await self._with_whole_context(put, put.context, route)
            route = self._route_of(put)  # other nodes may be reachable now
        if self._clock_s() >= put.deadline_s:
            raise DeadlineExceeded(definite=True)  # nothing was sent
        me, key = self._view.me, put.key
        began_s = self._clock_s()
        write = self._write(put, route, began_s)

        def stored(error: StorageError | None) -> None:
            first.on_reply(me, self._replica.outcome(error))

        first = write
        state = self._versions.from_own_copy(put, stored) if route.is_coordinator(me) else None
        if state is not None:
            write.start(state, stored_by=me)
        else:
            state = self._versions.detached(put, write.check)
            write.start(state, stored_by=None)
        try:
            while not await self._is_met(write, put.deadline_s):
                # The replicas have changed. The new ones get the same state, with the same dot.
                await self._after(route, put.deadline_s, definite=False)
                route = self._route_of(put)
                write = self._write(put, route, began_s)
                write.start(state, stored_by=None)
        except DynamoError as error:
            is_first = write is first and error.definite
            error.definite = is_first and self._versions.take_back(key, state)
            raise
        if put.trace is not None:
            put.trace.write_is_met()
        left = readable(state, me, write.acks) if put.return_state else None
        return Written(write.acks, left)

    def _write(self, put: ClientWrite, route: Route, began_s: float) -> Write:
        """A write with one placement, of a request that began at `began_s`.

        Raises:
            QuorumError: too few nodes can be asked; definite.
        """
        return Write(
            put.key,
            route,
            put.quorum,
            me=self._view.me,
            send=self._send,
            stand_ins=lambda: self._stand_ins(put.key, put.quorum),
            check_room=self._replica.check_room,
            replica_timeout_s=self._replica_timeout_s,
            replaces_until_s=began_s + self._stragglers_s_max,
            counters=self._stats.counters,
            notes=None if put.trace is None else put.trace.begin_write(self._view.me),
        )

    async def _is_met(self, write: Write, until_s: float) -> bool:
        """Wait for the quorum of a write. Returns False if it has to be made anew.

        Raises:
            DynamoError: it cannot be met.
        """
        deadline = asyncio.get_running_loop().call_at(until_s, write.expire)
        try:
            await write.done
        except PlacementPassed:
            return False
        finally:
            deadline.cancel()
        return True

    async def _with_whole_context(
        self, put: ClientWrite, heads: Heads, route: Route
    ) -> ClientWrite:
        timeout_s = min(self._replica_timeout_s, max(put.deadline_s - self._clock_s(), 0.0))
        context = await self._contexts.whole(put.key, heads, route.slots, timeout_s)
        return put._replace(context=context)

    def _stand_ins(self, key: bytes, quorum: WriteQuorum) -> list[NodeId]:
        if not quorum.sloppy:
            return []
        reachable = self._view.reachable
        stand_ins = self._view.preference_list(key, quorum.n).stand_ins
        return [node for node in stand_ins if node in reachable]


def _coordinators(route: Route) -> list[NodeId]:
    """The nodes that can coordinate a write from their own copies."""
    return [node for node, _ in route.slots if route.is_coordinator(node)]
