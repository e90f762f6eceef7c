"""Makes the reads of an ordered Redis database linearizable, usually in one round trip.

A quorum read may return a state only if it is *final*: every later read finds it, and every write
that replaces it either builds on it or is a plain SET. That a majority holds the state guarantees
the first, but not the second. Repair ignores promises (rule 8 in `../paxos/`), so it can spread
a failed write X to a majority that has already served the read of a higher ballot. If the write of
that ballot has failed too, it can surface later, and replace X without building on it.

So a state that a majority holds is final in these cases:

1. It is empty, so there is nothing to replace.
2. None of that majority has promised a ballot above its stamp. Any higher ballot must still read a
   majority, and so finds the state. Replicas report their promises together with their copies.
3. All primaries hold it. A coordinator applies a write to its own copy before it sends the write,
   so the write of a higher ballot would show there.

Any other read is repeated as an ordered update, which makes the state final (rule 6). So is a read
while its partition moves, and a read that finds its key expired: the tombstone keeps a node with a
slower clock from returning the value afterwards. A read that finds a transaction's lock waits
for it in the same way (`lock_guard.py`).
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.operations import READ_KEY, ReadKey, ReadResult, Update
from dynamo.core.encoding.codec import (
    is_tombstone,
    lock_of,
    may_have_lock,
    stamp_of,
    write_and_expiry_times,
)
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.versioning.siblings import Siblings
from dynamo.core.versioning.stamps import is_below_promise, is_uninherited_stamp
from dynamo.errors import DynamoError, NotReady
from dynamo.node.calls import call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.paxos.modes import UpdateModeSelector
from dynamo.node.paxos.terms import TermRegistry
from dynamo.node.peers.senders import Senders
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.node.requests.reads.finality import Finality, Promise
from dynamo.node.requests.reads.quorum_read import QuorumRead
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates.coordinator import DataTypeCoordinator
from dynamo.node.updates.request import AnyUpdateRequest
from dynamo.rpc.messages.paxos import PromisesReply, ReadPromises

PATIENCE_S_MAX: Final = 0.25

EXPIRY_MARGIN_MS: Final = 10
"""A value that expires this soon counts as expired, since the reply is built a moment later."""

_NO_PROMISE: Final = (b"", 0)


class LinearizableReads:
    """The `Linearizer` for the reads of ordered Redis databases. Keys are encoded."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        senders: Senders,
        modes: UpdateModeSelector,
        terms: TermRegistry,
        coordinator: DataTypeCoordinator,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._now_ms = time.now_ms
        self._senders = senders
        self._modes = modes
        self._terms = terms
        self._promises = terms.acceptor.promises
        self._coordinator = coordinator

    @property
    def patience_s(self) -> float:
        """See `Linearizer.patience_s`."""
        return min(self._senders.stragglers.delay_s, PATIENCE_S_MAX)

    def own_promise(self, key: bytes) -> Promise:
        """See `Linearizer.own_promise`."""
        return self._promises.terms[self._view.ring.partition_of(key)], self._promises.floor_us

    def is_outranked(self, state: Siblings, promised: Promise) -> bool:
        """See `Linearizer.is_outranked`. A value that this cluster has not stamped always is."""
        cluster = self._terms.cluster_tag
        highest = b""
        for _, values in state.entries.values():
            for value in values:
                stamp = stamp_of(value)
                if not (stamp.startswith(cluster) and is_uninherited_stamp(stamp)):
                    return True
                highest = max(highest, stamp)
        return bool(highest) and is_below_promise(highest, *promised)

    def finality_of(
        self, state: Siblings, preference: PreferenceList, holders: int, promised: Promise | None
    ) -> Finality:
        """See `Linearizer.finality_of`."""
        if preference.joint_sets:
            return Finality.NEEDS_COORDINATOR
        for _, values in state.entries.values():
            for value in values:
                if self._is_expiring(value) or (may_have_lock(value) and lock_of(value)):
                    return Finality.NEEDS_COORDINATOR
        if holders == len(preference.primaries) or not state.entries:
            return Finality.FINAL
        if promised is None or self.is_outranked(state, promised):
            return Finality.NEEDS_ALL_PRIMARIES
        return Finality.FINAL

    def _is_expiring(self, value: bytes | memoryview) -> bool:
        _, expires_at_ms = write_and_expiry_times(value)
        if expires_at_ms is None or is_tombstone(value):
            return False
        return expires_at_ms <= self._now_ms() + EXPIRY_MARGIN_MS

    async def is_final(self, request: AnyKeyRequest, read: QuorumRead) -> bool:
        """See `Linearizer.is_final`."""
        state = request.state
        preference = read.route.preference
        holders = read.holders_of(state)
        if len(holders) >= majority(len(preference.primaries)):
            finality = self.finality_of(state, preference, len(holders), None)
            if finality is not Finality.NEEDS_ALL_PRIMARIES:
                return finality is Finality.FINAL
            own = self.own_promise(request.encoded) if self._ctx.me in holders else _NO_PROMISE
            if not self.is_outranked(state, own):
                theirs = await self._fetch_promises(request, read, holders - {self._ctx.me})
                if theirs is not None and not self.is_outranked(state, theirs):
                    return True
        if read.differ:
            return False
        await self._wait_for_other_primaries(request, read)
        holders = read.holders_of(state)
        if len(holders) < len(preference.primaries):
            return False
        return self.finality_of(state, preference, len(holders), None) is Finality.FINAL

    async def _fetch_promises(
        self, request: AnyKeyRequest, read: QuorumRead, nodes: set[NodeId]
    ) -> Promise | None:
        """The highest term and floor that these nodes have promised; None if one does not reply."""
        message = ReadPromises([self._view.ring.partition_of(request.encoded)], read.route.epoch)
        # The nodes have just answered the read, which shows how long a round trip takes.
        took_s = self._ctx.stopwatch_s() - read.began_s
        left_s = request.deadline_s - self._ctx.clock_s()
        timeout_s = min(took_s + self.patience_s, left_s / 2)
        requests = dict.fromkeys(sorted(nodes), message)
        term, floor_us = _NO_PROMISE
        for reply in (await call_all(self._senders.send, requests, timeout_s)).values():
            if not isinstance(reply, PromisesReply) or len(reply.terms) != 1:
                return None
            term = max(term, reply.terms[0])
            floor_us = max(floor_us, reply.floor_us)
        return term, floor_us

    async def _wait_for_other_primaries(self, request: AnyKeyRequest, read: QuorumRead) -> None:
        """Wait briefly for the outstanding replies, if they could make the read unanimous."""
        awaited = read.awaited_nodes().keys()
        if read.failures() or len(read.route.slots) < len(read.route.preference.primaries):
            return
        if not awaited or awaited & self._view.lagging:
            return
        left_s = request.began_s + self.patience_s - self._ctx.stopwatch_s()
        until_s = min(self._ctx.clock_s() + left_s, request.deadline_s)
        has_ended = asyncio.Event()

        def on_reply(_state: Siblings) -> None:
            if not read.awaited_nodes():
                has_ended.set()

        read.report_late_replies(on_reply)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until_s):
                    await has_ended.wait()
        finally:
            read.report_late_replies(None)

    async def read_in_order(self, request: AnyKeyRequest) -> None:
        """See `Linearizer.read_in_order`."""
        # A small key is returned whole, so one read serves all queries.
        update = await self._run(request, [READ_KEY])
        found = update.results[0].found
        queries = list(dict.fromkeys(request.queries or ()))
        answers = {}
        size_bytes = 0
        if queries and found is not None and is_chunked(found.root):
            update = await self._run(request, list(map(ReadKey, queries)))
            found = update.results[0].found
            for query, result in zip(queries, update.results, strict=True):
                if (selected := result.selected_members(query)) is not None:
                    answers[query] = selected
                    size_bytes += len(result.packed)
        request.query_results = ReadResult(
            found, answers=answers or None, size_bytes=size_bytes, clock=update.clock
        )

    async def _run(self, request: AnyKeyRequest, reads: Sequence[ReadKey]) -> AnyUpdateRequest:
        properties = self._modes.ordered.get(request.key[:2])
        try:
            if properties is None:
                raise NotReady("the database's quorums changed during the read")
            update: AnyUpdateRequest = self._coordinator.update(
                request.key,
                Update(tuple(reads)),
                properties.read_quorum(),
                properties.write_quorum(),
                RequestScope(request.deadline_s - self._ctx.clock_s()),
            )
            update.counts_in_metrics = False
            await update
        except DynamoError as error:
            error.definite = True
            raise
        return update
