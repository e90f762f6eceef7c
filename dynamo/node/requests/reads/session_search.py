"""Searches the cluster for writes that a session has seen, but that its read did not find.

The primaries are asked first, then all nodes, for the clocks of their copies and hints. Copies with
unseen writes are fetched. The search ends when the merge has seen the session's dots. If the read
gave up on slow nodes, their late replies are merged too, which saves two slow round trips.

A key whose tombstone was collected never shows its dots again. So the search also ends when they
cannot be anywhere: if k of N primaries have stored them, any N - k + 1 primaries include one of
those. Otherwise all nodes must have answered twice, since a hint may have moved from a node that
was asked late to one that was asked early.

The other regions of a shared key are searched at the same time, and all must answer likewise. They
are not asked if this region has stored the dots: a shared key is collected in all regions at once.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.encoding.session_tokens import HOME_BYTES, SessionEntry, SessionState
from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import DynamoError, TimeoutWithCause
from dynamo.node.calls import call, decode_clock_reply
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.peers.senders import Senders
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.reads.quorum_read import QuorumRead
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.replicas import MISSING, ClocksReply, FindCopies, ReplicaGet

SEARCH_S_MAX: Final = 2.0
"""Time limit for finding the writes that a session token names.

It is long enough for a lost connection to come back, and short enough for a user who waits.
"""

PAUSE_S: Final = 0.1

Abroad = Mapping[str, Callable[[], Awaitable[Siblings]]]
"""By region name, a function that searches that region for the writes of a session."""


def home_region_id(view: ClusterView, key: bytes) -> bytes:
    """The id by which a session token records that this region has stored a key.

    Empty if the key's bucket is not shared with other regions.
    """
    region_config = view.regions.region_config
    if not key.startswith(region_config.prefixes):
        return b""
    return bytes.fromhex(region_config.me)[:HOME_BYTES]


class SessionSearch(Part):
    """Finds the writes that a session token names on other nodes, for read-your-writes.

    Attributes:
        abroad: callbacks that return the other regions to search, given an encoded key and its
            session entry.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        replica: Replica,
        senders: Senders,
    ) -> None:
        self.abroad: list[Callable[[bytes, SessionEntry], Abroad]] = []
        self._view = view
        self._senders = senders
        self._replica = replica
        self._hint_targets = stores.hints.counts_by_target
        self._replica_timeout_s = ctx.config.replica_timeout_s
        self._clock_s = asyncio.get_running_loop().time
        self._searches = self._failed_count = 0

    def handlers(self) -> Handlers:
        return {FindCopies: immediate_handler(self._clocks)}

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric(
                "session_searches",
                "reads that queried additional nodes because the result was older than their"
                " session token",
                lambda: self._searches,
            ),
            CounterMetric(
                "session_searches_failed",
                "reads that found no result as recent as their session token",
                lambda: self._failed_count,
            ),
        ]

    def _clocks(self, request: FindCopies) -> ClocksReply:
        found = ClocksReply([], [], may_lack=False)
        for target in ("", *sorted(self._hint_targets())):
            held = self._replica.get(ReplicaGet(request.key, target, version_only=True))
            found.may_lack |= held.may_lack
            if held.data != MISSING:
                found.stands_in_for.append(target)
                found.clocks.append(held.data)
        return found

    async def add_session_writes(
        self,
        key: bytes,
        session: SessionState,
        state: Siblings,
        holders: int,
        until_s: float,
        rerouted: Sequence[QuorumRead] = (),
    ) -> Siblings:
        """Add the writes that the session has seen to a read's result, and update the session.

        Args:
            key: encoded.
            session: the client's session.
            state: what the read has found.
            holders: how many primaries surely hold all of `state`.
            until_s: the deadline of the read.
            rerouted: the read's earlier attempts, whose nodes may still reply.

        Raises:
            DeadlineExceeded: nodes that may have the missing writes do not answer. The request had
                no effect (`definite`).
        """
        entry = session.entry(key)
        home = home_region_id(self._view, key)
        if entry is not None and not state.clock().has_seen(entry.context):
            abroad = {} if home and entry.home == home else self._regions_to_search(key, entry)
            state = await self._search(key, entry, state, until_s, abroad, rerouted)
            holders = 0
        session.record_read(key, state.clock(), holders, home if holders else b"")
        return state

    def _regions_to_search(self, key: bytes, entry: SessionEntry) -> Abroad:
        return {
            name: search
            for searches_for in self.abroad
            for name, search in searches_for(key, entry).items()
        }

    async def search_this_region(self, key: bytes, entry: SessionEntry, until_s: float) -> Siblings:
        """Search this cluster on behalf of another region. Raises as `add_session_writes`."""
        return await self._search(key, entry, EMPTY, until_s, {})

    async def _search(
        self,
        key: bytes,
        entry: SessionEntry,
        known: Siblings,
        until_s: float,
        abroad: Abroad,
        rerouted: Sequence[QuorumRead] = (),
    ) -> Siblings:
        self._searches += 1
        search = _Search(self._senders, key, entry, known)
        within_s = min(until_s - self._clock_s(), SEARCH_S_MAX)
        try:
            async with asyncio.timeout(within_s):
                # Wait for each node at most half of the time, so that a slow primary leaves time
                # to ask the other nodes.
                at_home = search.run(self._view, min(within_s / 2, self._replica_timeout_s))
                if abroad or rerouted:
                    await search.run_in_parallel(at_home, abroad, rerouted)
                else:
                    await at_home
        except TimeoutError:
            self._failed_count += 1
            silent = ", ".join(sorted({*search.silent, *search.regions})) or "some"
            raise TimeoutWithCause(
                "the nodes that responded do not have the data that this session has read or"
                f" written (no response from {silent}); try again, or read without the token to"
                " accept an older value",
                definite=True,
            ) from None
        return search.known


class _Search:
    """One search for the writes that a session has seen. `known` merges the states found."""

    def __init__(self, senders: Senders, key: bytes, entry: SessionEntry, known: Siblings) -> None:
        self.known = known
        self.silent: set[NodeId] = set()
        self.regions: set[str] = set()  # the regions that have not answered
        self._send = senders.send
        self._stragglers = senders.stragglers
        self._waits_for_stragglers = False
        self._key = key
        self._entry = entry

    async def run(self, view: ClusterView, timeout_s: float) -> None:
        """Ask nodes until all writes that the session has seen are found, or cannot exist."""
        key = self._key
        all_answered = False
        while True:
            ring = view.ring
            primaries = set(view.primaries(key))
            answered = await self._ask(primaries & view.reachable, ring.epoch, timeout_s)
            is_covered = answered and len(primaries - answered) < self._entry.primaries
            if self._has_all() or (is_covered and not ring.is_moving(ring.partition_of(key))):
                return
            members = {view.me, *view.peers()}
            others = (members - primaries) & view.reachable
            self.silent = members - answered - await self._ask(others, ring.epoch, timeout_s)
            if self._has_all() or (all_answered and not self.silent):
                return
            all_answered = not self.silent
            self._waits_for_stragglers = True
            await asyncio.sleep(PAUSE_S if self.silent else 0)

    async def run_in_parallel(
        self, at_home: Awaitable[None], abroad: Abroad, rerouted: Sequence[QuorumRead]
    ) -> None:
        """Run the local search `at_home`, search the other regions, and merge late replies.

        Returns when all writes of the session are found, or all searches have ended.
        """

        async def search(region: str) -> None:
            while region in self.regions:
                try:
                    found = await abroad[region]()
                except DynamoError:
                    await asyncio.sleep(PAUSE_S)
                else:
                    self.known = self.known.merge(found)
                    self.regions.remove(region)

        def merge_late_reply(state: Siblings) -> None:
            self.known = self.known.merge(state)
            if self._has_all() and not found_late.done():
                found_late.set_result(None)

        found_late: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.regions = set(abroad)
        searches = [
            asyncio.ensure_future(coroutine) for coroutine in (at_home, *map(search, abroad))
        ]
        try:
            for read in rerouted:
                read.report_late_replies(merge_late_reply)
            running = set(searches)
            while running and not self._has_all():
                ended, _ = await asyncio.wait(
                    [*running, found_late], return_when=asyncio.FIRST_COMPLETED
                )
                running -= ended
                for task in ended:
                    task.result()
        finally:
            for read in rerouted:
                read.report_late_replies(None)
            for task in searches:
                task.cancel()

    def _has_all(self) -> bool:
        return self.known.clock().has_seen(self._entry.context)

    async def _ask(self, nodes: set[NodeId], epoch: int, timeout_s: float) -> set[NodeId]:
        """Merge these nodes' copies and hints of the key into `known`.

        Returns the nodes whose answers are certainly complete.
        """
        requests = dict.fromkeys(sorted(nodes), FindCopies(self._key, epoch))
        replies = asyncio.Queue[tuple[NodeId, ClocksReply | DynamoError]](len(requests))
        if self._waits_for_stragglers:
            for node, request in requests.items():
                self._send(node, request, timeout_s, lambda *reply: replies.put_nowait(reply))
            reply_count = len(requests)
        else:
            for answer in (await self._stragglers.call_responsive(requests, timeout_s)).items():
                replies.put_nowait(answer)
            reply_count = replies.qsize()
        complete = set()
        # Each reply is used as it arrives, so that a slow node cannot hide what another one holds.
        for _ in range(reply_count):
            node, reply = await replies.get()
            if isinstance(reply, ClocksReply) and await self._fetch(node, reply, timeout_s):
                complete.add(node)
            if self._has_all():
                break
        return complete

    async def _fetch(self, node: NodeId, held: ClocksReply, timeout_s: float) -> bool:
        try:
            for target, clock in zip(held.stands_in_for, held.clocks, strict=False):
                if self._has_all() or self.known.clock().covers(decode_clock_reply(clock)):
                    continue
                request = ReplicaGet(self._key, target, version_only=False)
                state = (await call(self._send, node, request, timeout_s)).data
                if state == MISSING:  # the copy was handed off or removed meanwhile
                    return False
                self.known = self.known.merge(decode_siblings(state))
        except DynamoError:
            return False
        return not held.may_lack
