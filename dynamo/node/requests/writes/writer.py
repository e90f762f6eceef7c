"""Finds the coordinator of each write, and begins those for which it is this node.

A write is coordinated by a primary of its key, because its new version continues from the primary's
copy; other nodes forward it to one. If no primary can be reached, the node that received the write
coordinates it under a new actor (`version_generator.py`).
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import takewhile
from typing import Final, TypeVar

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import encode_siblings
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.core.quorum import WriteQuorum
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
from dynamo.node.requests.writes.write import tally_of
from dynamo.node.requests.writes.write_pages import PagedWrite, WritePages, until_done
from dynamo.rpc.messages.replicas import PutDone

_PAGED_BYTES_MAX: Final = 16 * 2**10
"""A larger value has a page of its own."""

Finish = Callable[[ClientWrite], Awaitable[object]]
"""Takes a write to its end. Raises as `Coordinator.put`."""

_T = TypeVar("_T")


class Writer:
    """Coordinates or forwards writes.

    Attributes:
        pages: makes those that this node coordinates.
        route_of: see `WritePages`.
    """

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
        self.pages = WritePages(env, view, versions, replica, epochs)
        self.route_of = self.pages.route_of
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
        try:
            tally_of(route, quorum)
        except QuorumError:
            if trace is not None:
                trace.begin_write(self._view.me)
            raise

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
        paged = self._begin(put, route)
        acks = await self.pages.until_met(paged)
        state = readable(paged.state, self._env.me, acks) if put.return_state else None
        return Written(acks, state)

    def _begin(self, put: ClientWrite, route: Route) -> PagedWrite:
        env, versions = self._env, self._versions
        paged = PagedWrite(
            put,
            route,
            self._clock_s() + env.stragglers_s_max,
            partial(versions.state_after, put),
            partial(versions.detached, put),
            env.loop.create_future(),
        )
        self.pages.add(paged, is_large=len(put.value) > _PAGED_BYTES_MAX)
        return paged

    async def write_page(self, puts: Sequence[ClientWrite], until_s: float) -> list[Finish | None]:
        """Make many writes, without a task for each. None for each that has met its quorum."""
        fetcher, bytes_max = self._replica.fetcher, min(_PAGED_BYTES_MAX, self.state_bytes_max)
        await fetcher.for_page((put.key for put in puts), until_s)
        begun = {
            at: self._begin(put, route)
            for at, put in enumerate(puts)
            if (route := self.route_of(put)).is_coordinator(self._env.me)
            and len(put.value) <= bytes_max
            and not isinstance(put.context, Heads)
            and not fetcher.would_wait(put.key)
        }
        await until_done([*begun.values()], until_s)
        left: list[Finish | None] = [self.write] * len(puts)
        for at, paged in begun.items():
            left[at] = None if paged.done.exception() is None else partial(self._finish, paged)
        return left

    def _finish(self, paged: PagedWrite, _put: ClientWrite) -> Awaitable[int]:
        return self.pages.until_met(paged)

    async def fetch(self, key: bytes, until_s: float) -> None:
        """Have the own copy read off the loop if it is cold or large, just before it is changed.

        Raises:
            DeadlineExceeded: the disk was too slow; definite.
        """
        fetcher = self._replica.fetcher
        if fetcher.would_wait(key) and not await fetcher.fetched([key], until_s):
            raise DeadlineExceeded(definite=True)

    async def whole(
        self, key: bytes, context: Context, quorum: WriteQuorum, deadline_s: float
    ) -> Context:
        """A client's context with the dots that it leaves out, if it names only `Heads`."""
        if not isinstance(context, Heads):
            return context
        slots = self._view.route(key, quorum.n, sloppy=quorum.sloppy).slots
        timeout_s = min(self._env.replica_timeout_s, max(deadline_s - self._clock_s(), 0.0))
        return await self._contexts.whole(key, context, slots, timeout_s)


def _coordinators(route: Route) -> list[NodeId]:
    """The nodes that can coordinate a write from their own copies."""
    return [node for node, _ in route.slots if route.is_coordinator(node)]
