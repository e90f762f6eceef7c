"""Coordinates the updates of data types.

1. A primary coordinates. For an *ordered* update it is the first that can be reached, even if this
   node is a primary too. One node then orders the key's updates, so their results follow from each
   other.
2. It reads R replicas. This takes the place of a client's context: without it, an assignment would
   lose to an earlier one from a faster clock, and an increment to a delete that came before it.
3. In one step it merges what it read into its own copy, joins, applies, and writes one
   value. That state is sent as any write is. The collector's proof allows S from reading a state to
   sending it (`node/tombstones/collector.py`), so S counts from step 2.
4. The state is sent even if nothing changed. Otherwise the retry of a failed delete would answer
   "missing" while only one replica has the tombstone.
5. An operation with one winner needs a majority of the primaries in steps 2 and 3, and reads a
   majority again afterwards. Of two such writes, the one whose majority was complete later finds
   the other there, and is not acknowledged. Both may fail.
6. The other write may still arrive after that read. So the winner of a claim confirms it by a
   second write, which makes it outrank all others in the join.

An update is never repeated, because an increment would count twice.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

from dynamo.core.codec import clock_of
from dynamo.core.datatypes import updates
from dynamo.core.datatypes.operations import Remove, Update, names_an_instant
from dynamo.core.datatypes.versions import pack
from dynamo.core.expiry import NEVER_MS
from dynamo.core.ids import Actor, Key, decode_key
from dynamo.core.quorum import ReadQuorum, reads_all_writes
from dynamo.core.siblings import Siblings, join_contexts
from dynamo.errors import (
    BadRequest,
    DynamoError,
    OutcomeUnknown,
    QuorumError,
    RequestError,
)
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.updates.client_update import Applied, ClientUpdate
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.write_pages import PagedWrite
from dynamo.node.requests.writes.writer import Writer
from dynamo.rpc.messages.replicas import UpdateDone

SETTLING_S_MAX: Final = 0.25
"""For a read of all primaries that an update can do without."""


class Get(Protocol):
    """`Coordinator.get`."""

    async def __call__(
        self, key: Key, quorum: ReadQuorum, *, timeout_s: float, trace: Trace | None = None
    ) -> Siblings:
        """The merged state of a key."""
        ...


class Updater:
    """Coordinates or forwards updates."""

    def __init__(
        self,
        env: Environment,
        view: ClusterView,
        time: ClusterTime,
        writer: Writer,
        versions: VersionGenerator,
        get: Get,
        bytes_max: int,
    ) -> None:
        """`bytes_max` limits a value, and each message about it."""
        self._env = env
        self._view = view
        self._time = time
        self._writer = writer
        self._versions = versions
        self._get = get
        self._bytes_max = bytes_max
        self._clock_s = env.loop.time

    async def update(self, request: ClientUpdate) -> Applied:
        """Coordinate here or at a primary. For errors see `Coordinator.update`."""
        route = self._writer.route_of(request)
        if request.is_ordered or not route.is_coordinator(self._env.me):
            if (size := len(pack(request.update))) > self._bytes_max:
                raise BadRequest(f"the update has {size} bytes, the most is {self._bytes_max}")
            if answer := await self._writer.forward(request, route):
                return request.applied(*answer)
        return await self._coordinate(request)

    async def forwarded(self, request: ClientUpdate) -> UpdateDone:
        """Coordinate an update that a peer forwarded."""
        done, receipt = await self._writer.with_receipt(request, self._coordinate(request))
        return UpdateDone(done.acks, pack(done.results), done.clock, receipt)

    async def _coordinate(self, request: ClientUpdate) -> Applied:
        writer = self._writer
        writer.check_route(writer.route_of(request), request.quorum, request.trace)
        began_s, settled_ms = self._clock_s(), self._time.passed_ms() - updates.SETTLED_MS
        until_s = min(request.deadline_s, began_s + self._env.stragglers_s_max)
        found = await self._read_before(request, until_s)
        if not reads_all_writes(request.read, request.quorum) and self._view.level >= 3:
            found, settled_ms = await self._settled(request, found, settled_ms, until_s)
        applied, updated, actor = await self._write(request, found, began_s, settled_ms)
        if updated.has_won:
            await self._confirm(request, updated, actor)
        if updated.due_ms is not None and self._time.now_ms() > updated.due_ms:
            raise OutcomeUnknown("the new expiry was stored only after the old one had passed")
        return applied

    async def _write(
        self, request: ClientUpdate, found: Siblings, read_s: float, settled_ms: int
    ) -> tuple[Applied, updates.Updated, Actor]:
        """Steps 3 and 4, with what a read has found that began at `read_s`."""
        env, writer, time, update = self._env, self._writer, self._time, request.update
        sends_until_s = read_s + env.stragglers_s_max
        await writer.fetch(request.key, min(request.deadline_s, sends_until_s))
        updated, minted_by, is_changed = updates.Updated(found, []), Actor(b""), False

        def change(held: Siblings, actor: Actor, floor: int) -> Siblings:
            nonlocal updated, minted_by, is_changed
            before = held.merge(found)
            needs_time = time.doubt and (
                updates.expires_by(before, NEVER_MS)
                or any(map(names_an_instant, update.operations))
            )
            now_ms = time.sure_ms() if needs_time else time.now_ms()
            read_at_ms = now_ms - round(1000 * (self._clock_s() - read_s))
            moment = updates.Moment(now_ms, read_at_ms, settled_ms, self._view.level)
            updated = updates.state_after_update(
                before, actor, floor, update, moment, self._bytes_max
            )
            minted_by, is_changed = actor, updated.state is not before
            return updated.state

        detached = partial(self._versions.change_detached, request.key, change)
        route, done = writer.route_of(request), env.loop.create_future()
        paged = PagedWrite(request, route, sends_until_s, change, detached, done)
        writer.pages.add(paged)
        try:
            acks = await writer.pages.until_met(paged)
        except DynamoError as error:
            error.definite |= not is_changed
            raise
        return Applied(acks, updated.results, clock_of(paged.state)), updated, minted_by

    async def _settled(
        self, request: ClientUpdate, found: Siblings, settled_ms: int, until_s: float
    ) -> tuple[Siblings, int]:
        """With a loose quorum, only a read of all primaries settles an expired life."""
        primaries = self._writer.route_of(request).preference.primaries
        if self._view.reachable.issuperset(primaries) and updates.expires_by(found, settled_ms):
            n = min(request.read.n, len(primaries))
            until_s = min(until_s, self._clock_s() + SETTLING_S_MAX)
            with suppress(RequestError):
                of_all = await self._read(request, replace(request.read, r=n, pr=n), until_s)
                return found.merge(of_all), settled_ms
        return found, 0

    async def _read_before(self, request: ClientUpdate, until_s: float) -> Siblings:
        """What R replicas hold, or all that can be reached if the client has seen more.

        Only a removal needs its context to be seen. All else is concurrent with what is missed.
        """
        found = await self._read(request, request.read, until_s, request.trace)
        update = request.update
        removes = update.context and any(type(one) is Remove for one in update.operations)
        needed = (update.context or {}) if removes else {}
        wanted = join_contexts(request.known, needed)
        if not wanted or found.clock().has_seen(wanted):
            return found
        reachable = len(self._writer.route_of(request).slots)
        everywhere = replace(request.read, r=min(reachable, request.read.n))
        with suppress(QuorumError):
            found = found.merge(await self._read(request, everywhere, until_s))
        if found.clock().has_seen(needed):
            return found
        unseen = RequestError(
            "no replica that can be reached has seen this context; read the key again"
        )
        unseen.definite = True
        raise unseen

    async def _confirm(self, request: ClientUpdate, won: updates.Updated, actor: Actor) -> None:
        """Check that no other actor has written the key meanwhile, and mark the claim as won."""
        read_s = self._clock_s()
        try:
            found = await self._read(request, request.read, request.deadline_s)
            others = {one: counter for one, counter in found.seen().items() if one != actor}
            if not won.state.clock().has_seen(others):
                raise OutcomeUnknown("another node has written the key at the same time")
            if won.confirm is not None:
                second = replace(request, update=Update((won.confirm,)), trace=None)
                await self._write(second, found, read_s, 0)
        except DynamoError as error:
            raise OutcomeUnknown(f"the update was stored, but not confirmed: {error}") from error

    async def _read(
        self, request: ClientUpdate, quorum: ReadQuorum, until_s: float, trace: Trace | None = None
    ) -> Siblings:
        timeout_s = max(until_s - self._clock_s(), 0.0)
        return await self._get(decode_key(request.key), quorum, timeout_s=timeout_s, trace=trace)
