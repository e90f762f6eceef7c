"""Finds the coordinator of each write, and makes those writes for which it is this node.

A write is coordinated by a primary of its key, because its new version continues from the primary's
copy; other nodes forward it to one. If no primary can be reached, the node that received the write
coordinates it under a new actor (`version_generator.py`).
"""

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import takewhile
from typing import TypeVar

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import (
    encode_siblings,
)
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.core.joint_quorum import write_tally
from dynamo.core.quorum import Verdict, WriteQuorum
from dynamo.core.receipts import encode_receipt
from dynamo.core.siblings import Context, Heads, Siblings
from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    PlacementPassed,
    QuorumError,
)
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.epochs import Epochs
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.environment import Environment, catch_up
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.writes.client_write import AnyWrite, ClientWrite, Done_co
from dynamo.node.requests.writes.forwarding import Forwarding, Written, readable
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.whole_contexts import WholeContexts
from dynamo.node.requests.writes.write import Write, too_few_nodes
from dynamo.rpc.messages.replicas import PutDone
from dynamo.storage.engine import OnCommit

_T = TypeVar("_T")


class Writer:
    """Coordinates or forwards writes."""

    def __init__(
        self,
        env: Environment,
        view: ClusterView,
        versions: VersionGenerator,
        replica: Replica,
        contexts: WholeContexts,
        epochs: Epochs,
        read_back: Callable[[ClientWrite], Awaitable[Siblings]],
        state_bytes_max: int,
    ) -> None:
        self._env = env
        self._view = view
        self._versions = versions
        self._replica = replica
        self._contexts = contexts
        self._epochs = epochs
        self._clock_s = env.loop.time
        self.state_bytes_max = state_bytes_max
        self._forwarding = Forwarding(
            env.me, epochs, read_back, env.counters, env.loop.time, env.stopwatch_s
        )

    def write(self, put: ClientWrite) -> Awaitable[Written]:
        """Coordinate here if this node is a primary, otherwise at a primary that accepts.

        The result must be awaited at once. For errors see `Coordinator.put`.
        """
        if len(put.value) > self.state_bytes_max and self._view.peers():
            raise BadRequest(
                f"the object has {len(put.value)} bytes, the most that can be sent between nodes is"
                f" {self.state_bytes_max}"
            )
        route = self.route_of(put)
        if route.is_coordinator(self._view.me):
            return self._coordinate(put, route)
        return self._forward(put, route)

    def check_reachable(self, key: Key, quorum: WriteQuorum, trace: Trace | None) -> None:
        """Check that enough nodes can be reached for a write, if this node would coordinate it.

        Writes that would be forwarded are not checked, because the other node may reach more.

        Raises:
            QuorumError: too few nodes can be reached; definite.
        """
        route = self._view.route(encode_key(key), quorum.n, sloppy=quorum.sloppy)
        if _coordinators(route) and not route.is_coordinator(self._view.me):
            return
        self.check_route(route, quorum, trace)

    def check_route(self, route: Route, quorum: WriteQuorum, trace: Trace | None) -> None:
        """Check that a route has enough nodes for a write.

        Raises:
            QuorumError: it has too few; definite.
        """
        tally = write_tally(quorum, route.preference.sets, route.preference.machines)
        tally.asked_all(route.slots)
        if tally.verdict is Verdict.LOST:
            if trace is not None:
                trace.begin_write(self._view.me)
            raise too_few_nodes(tally)

    async def forwarded(self, put: ClientWrite) -> PutDone:
        """Coordinate a write that a peer forwarded.

        Raises:
            DynamoError: as for `Coordinator.put`.
        """
        done, receipt = await self.with_receipt(put, self._coordinate(put, self.route_of(put)))
        state = encode_siblings(done.state) if done.state else b""
        return PutDone(done.acks, state if len(state) <= self.state_bytes_max else b"", receipt)

    async def with_receipt(self, put: AnyWrite[Done_co], work: Awaitable[_T]) -> tuple[_T, str]:
        """The result of a forwarded write, and its receipt if it has a trace; errors get it too."""
        trace = put.trace
        if trace is None:
            return await work, ""
        try:
            done = await work
        except DynamoError as error:
            await self._wait_for_receipt(trace, put.deadline_s)
            trace.attach_to(error)
            raise
        await self._wait_for_receipt(trace, put.deadline_s)
        return done, encode_receipt(trace.receipt())

    async def _wait_for_receipt(self, trace: Trace, deadline_s: float) -> None:
        """Wait for the missing answers of a forwarded write's receipt.

        Waits at most half of the remaining time. If the answer came too late for the node that
        forwarded the write, a stored write would be reported as unknown.
        """
        now_s = self._clock_s()
        await trace.whole(now_s + max(deadline_s - now_s, 0.0) / 2)

    def route_of(self, put: AnyWrite[Done_co]) -> Route:
        """The nodes that a write goes to now."""
        return self._view.route(put.key, put.quorum.n, sloppy=put.quorum.sloppy)

    async def _forward(self, put: ClientWrite, route: Route) -> Written:
        if answer := await self.forward(put, route):
            return await self._forwarding.written(put, *answer)
        return await self._coordinate(put, self.route_of(put))

    async def forward(self, put: AnyWrite[Done_co], route: Route) -> tuple[NodeId, Done_co] | None:
        """Offer a write to the primaries that come before this node, in their order.

        Returns the one that coordinated it and its answer; None if this node has to coordinate.
        """
        me = self._view.me
        while True:
            before = list(takewhile(me.__ne__, _coordinators(route)))
            try:
                answer = await self._forwarding.to_one_of(before, put, route.epoch)
            except PlacementPassed:  # nothing was stored
                await catch_up(self._epochs, route, put.deadline_s)
            except QuorumError as error:
                if error.definite and route.is_coordinator(me):  # it may reach more replicas
                    return None
                raise
            else:
                if answer is not None or route.epoch == self._view.ring.epoch:
                    return answer
            route = self.route_of(put)  # other nodes may be reachable now
            if route.is_coordinator(me):
                return None

    async def _coordinate(self, put: ClientWrite, route: Route) -> Written:
        if isinstance(put.context, Heads):
            put.context = await self.whole(put.key, put.context, put.quorum, put.deadline_s)
            route = self.route_of(put)  # other nodes may be reachable now
        if self._replica.fetcher.would_wait(put.key):
            await self.fetch(put.key, put.deadline_s)
            route = self.route_of(put)
        env, versions, now_s = self._env, self._versions, self._clock_s()
        if now_s >= put.deadline_s:
            raise DeadlineExceeded(definite=True)  # nothing was sent
        acks, state = await self.replicate(
            put,
            route,
            now_s + env.stragglers_s_max,
            partial(versions.from_own_copy, put),
            partial(versions.detached, put),
        )
        return Written(acks, readable(state, env.me, acks) if put.return_state else None)

    async def fetch(self, key: bytes, until_s: float) -> None:
        """Have the own copy read off the loop if it is cold or large, just before it is changed.

        Raises:
            DeadlineExceeded: the disk was too slow; definite.
        """
        fetcher = self._replica.fetcher
        if fetcher.would_wait(key) and not await fetcher.fetched([key], until_s):
            raise DeadlineExceeded(definite=True)

    def replicate(
        self,
        put: AnyWrite[Done_co],
        route: Route,
        sends_until_s: float,
        from_own_copy: Callable[[OnCommit], bytes | None],
        detached: Callable[[Callable[[bytes], None]], bytes],
    ) -> Awaitable[tuple[int, bytes]]:
        """Give a write its dot, and send it. The result waits for its quorum; await it at once.

        Args:
            put: the write.
            route: the nodes to ask.
            sends_until_s: loop time after which its state must not be sent any more.
            from_own_copy: makes the state if this node is a primary; see `VersionGenerator`.
            detached: makes it otherwise.

        Returns:
            The number of nodes that have stored it, and the encoded state.
        """
        me, write = self._view.me, self.attempt(put, route, sends_until_s)

        def stored(error: DynamoError | None) -> None:
            write.on_reply(me, self._replica.outcome(error))

        own = from_own_copy(stored) if route.is_coordinator(me) else None
        state = detached(write.check) if own is None else own
        if state:
            write.start(state, stored_by=None if own is None else me)
        return self.until_met(put, route, sends_until_s, write, state)

    async def until_met(
        self, put: AnyWrite[Done_co], route: Route, sends_until_s: float, write: Write, state: bytes
    ) -> tuple[int, bytes]:
        """Wait for the quorum of a write that has started; as the result of `replicate`."""
        if not state:  # an update has left a missing key missing
            return 0, state
        env = self._env
        is_first = True
        try:
            while True:
                env.deadlines.add(write, put.deadline_s)
                try:
                    await write.done
                    break
                except PlacementPassed:
                    is_first = False
                finally:
                    env.deadlines.remove(write)
                # The replicas have changed. The new ones get the same state, with the same dot.
                await catch_up(self._epochs, route, min(put.deadline_s, sends_until_s))
                route = self.route_of(put)
                write = self.attempt(put, route, sends_until_s)
                write.start(state, stored_by=None)
        except DynamoError as error:
            is_nowhere = is_first and error.definite
            error.definite = is_nowhere and self._versions.take_back(put.key, state)
            raise
        if put.trace is not None:
            put.trace.write_is_met()
        return write.acks, state

    def attempt(self, put: AnyWrite[Done_co], route: Route, sends_until_s: float) -> Write:
        """A write with one placement, not started yet.

        Raises:
            QuorumError: too few nodes can be asked; definite.
        """
        write = Write(
            self._env,
            put.key,
            route,
            put.quorum,
            self._stand_ins,
            self._replica.check_room,
            sends_until_s,
            None if put.trace is None else put.trace.begin_write(self._view.me),
        )
        put.account = write.account
        return write

    async def whole(
        self, key: bytes, context: Context, quorum: WriteQuorum, deadline_s: float
    ) -> Context:
        """A client's context with the dots that it leaves out, if it names only `Heads`."""
        if not isinstance(context, Heads):
            return context
        slots = self._view.route(key, quorum.n, sloppy=quorum.sloppy).slots
        timeout_s = min(self._env.replica_timeout_s, max(deadline_s - self._clock_s(), 0.0))
        return await self._contexts.whole(key, context, slots, timeout_s)

    def _stand_ins(self, key: bytes, quorum: WriteQuorum) -> list[NodeId]:
        if not quorum.sloppy:
            return []
        reachable = self._view.reachable
        stand_ins = self._view.preference_list(key, quorum.n).stand_ins
        return [node for node in stand_ins if node in reachable]


def _coordinators(route: Route) -> list[NodeId]:
    """The nodes that can coordinate a write from their own copies."""
    return [node for node, _ in route.slots if route.is_coordinator(node)]
