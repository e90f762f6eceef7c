"""Makes the writes that this node coordinates. Those of one turn of the loop share a page.

A page is one commit here, whether its writes come from single requests, from a bulk request or from
peers. Each of them is a `Write` with its own tally, stand-ins and hints; `peers/put_batches.py`
joins their messages. If a page cannot begin, nothing was stored, and each of its writes begins as a
page of one, which finds its own error.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec import Struct

from dynamo.core.cluster.ring import Route
from dynamo.core.ids import NodeId
from dynamo.core.quorum import WriteQuorum
from dynamo.errors import DeadlineExceeded, DynamoError, PlacementPassed
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.epochs import Epochs
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.environment import Environment, catch_up
from dynamo.node.requests.writes.client_write import AnyWrite
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.write import Write
from dynamo.storage.objects import Update

log = logging.getLogger(__name__)

PAGE_KEYS_MAX: Final = 256
"""So many keys take the event loop for about 10 ms."""


class PagedWrite(Struct, eq=False):
    """A write on its way through a page.

    Attributes:
        route: the nodes to ask.
        sends_until_s: loop time after which its state must not be sent any more.
        update: changes the own copy, if this node is a primary. It may be called twice.
        detached: makes the state otherwise; see `VersionGenerator`.
        done: as of a `Write`. A write that is cancelled or expires before its page is not made.
        write: its last attempt.
        state: encoded; empty until it has its dot, and if an update left a missing key missing.
    """

    put: AnyWrite[Any]
    route: Route
    sends_until_s: float
    update: Update
    detached: Callable[[Callable[[bytes], None]], bytes]
    done: asyncio.Future[None]
    write: Write | None = None
    state: bytes = b""

    def expire(self) -> None:
        """The deadline of the request has passed."""
        if self.write is not None:
            self.write.expire()
        elif not self.done.done():
            self.done.set_exception(DeadlineExceeded(definite=True))


class WritePages:
    """Gives writes their dots, stores and sends them, and waits for their quorums."""

    def __init__(
        self,
        env: Environment,
        view: ClusterView,
        versions: VersionGenerator,
        replica: Replica,
        epochs: Epochs,
    ) -> None:
        self._env = env
        self._view = view
        self._versions = versions
        self._replica = replica
        self._epochs = epochs
        self._open: list[PagedWrite] = []

    def add(self, paged: PagedWrite, *, is_large: bool = False) -> None:
        """Begin a write at the end of this turn. Await its result in the same turn."""
        # A large value gains nothing from a page, and a large copy is in memory only now.
        if is_large or self._replica.fetcher.states:
            self._begin([paged])
            return
        if not self._open:
            self._env.loop.call_soon(self._begin_open)
        self._open.append(paged)
        if len(self._open) == PAGE_KEYS_MAX:
            self._begin_open()

    async def until_met(self, paged: PagedWrite) -> int:
        """Wait for the quorum of a write. Returns the number of nodes that have stored it.

        Raises:
            DynamoError: as for `Coordinator.put`.
        """
        put, deadlines, is_first = paged.put, self._env.deadlines, True
        try:
            while True:
                deadlines.add(paged, put.deadline_s)
                try:
                    await paged.done
                    break
                except PlacementPassed:
                    is_first = False
                finally:
                    deadlines.remove(paged)
                # The replicas have changed. The new ones get the same state, with the same dot.
                await catch_up(self._epochs, paged.route, min(put.deadline_s, paged.sends_until_s))
                paged.route, paged.done = self.route_of(put), self._env.loop.create_future()
                self._attempt(paged).start(paged.state, stored_by=None)
        except DynamoError as error:
            if paged.state:
                is_nowhere = is_first and error.definite
                error.definite = is_nowhere and self._versions.take_back(put.key, paged.state)
            raise
        if not paged.state or paged.write is None:
            return 0
        if put.trace is not None:
            put.trace.write_is_met()
        return paged.write.acks

    def route_of(self, put: AnyWrite[Any]) -> Route:
        """The nodes that a write goes to now."""
        return self._view.route(put.key, put.quorum.n, sloppy=put.quorum.sloppy)

    def _begin_open(self) -> None:
        page, self._open = self._open, []
        self._begin(page)

    def _begin(self, page: list[PagedWrite]) -> None:
        me, now_s, epoch = self._env.me, self._env.loop.time(), self._view.ring.epoch
        own: list[PagedWrite] = []
        for paged in page:
            if now_s >= paged.put.deadline_s or now_s >= paged.sends_until_s:
                paged.expire()
            if paged.done.done():
                continue
            if paged.route.epoch != epoch:
                paged.route = self.route_of(paged.put)
            if paged.route.is_coordinator(me):
                own.append(paged)
            else:
                self._begin_detached(paged)
        # A full disk still takes deletes, so they must not share a commit with other writes.
        if len(own) > 1 and self._replica.has_room:
            own = own[self._begin_own(own) :]
        for paged in own:
            if not self._begin_own([paged]):
                self._begin_detached(paged)

    def _begin_own(self, page: list[PagedWrite]) -> int:
        """Change the own copies in one commit. Returns how many writes have begun or failed."""
        started: list[Write] = []
        try:
            writes = [*map(self._attempt, page)]
            updates = [(paged.put.key, paged.update) for paged in page]
            states = self._versions.change_own_copies(updates, partial(self._stored, started))
        except Exception as error:  # whatever it is, the request must hear of it
            if len(page) > 1:
                return 0
            page[0].done.set_exception(error)
            return 1
        for paged, write, state in zip(page, writes, states, strict=False):
            _start(paged, write, state, self._env.me)
            if state:
                started.append(write)
        return len(states)

    def _stored(self, writes: list[Write], error: DynamoError | None) -> None:
        me, outcome = self._env.me, self._replica.outcome(error)
        for write in writes:
            write.on_reply(me, outcome)

    def _begin_detached(self, paged: PagedWrite) -> None:
        try:
            write = self._attempt(paged)
            state = paged.detached(write.check)
        except Exception as error:
            paged.done.set_exception(error)
        else:
            _start(paged, write, state, None)

    def _attempt(self, paged: PagedWrite) -> Write:
        """The write with one placement, not started yet.

        Raises:
            QuorumError: too few nodes can be asked; definite.
        """
        put = paged.put
        paged.write = write = Write(
            self._env,
            put.key,
            paged.route,
            put.quorum,
            self._stand_ins,
            self._replica.check_room,
            paged.sends_until_s,
            None if put.trace is None else put.trace.begin_write(self._env.me),
            paged.done,
        )
        put.account = write.account
        return write

    def _stand_ins(self, key: bytes, quorum: WriteQuorum) -> list[NodeId]:
        if not quorum.sloppy:
            return []
        reachable = self._view.reachable
        stand_ins = self._view.preference_list(key, quorum.n).stand_ins
        return [node for node in stand_ins if node in reachable]


def _start(paged: PagedWrite, write: Write, state: bytes, stored_by: NodeId | None) -> None:
    paged.state = state
    if not state:
        paged.done.set_result(None)
        return
    try:
        write.start(state, stored_by=stored_by)
    except Exception:  # the other writes of the page must still be sent; this one has its deadline
        log.exception("a write could not be sent")


async def until_done(page: Sequence[PagedWrite], until_s: float) -> None:
    """Wait, without a task for each, until the first attempt of each write has ended."""

    def expire() -> None:
        for paged in page:
            paged.expire()

    timer = asyncio.get_running_loop().call_at(until_s, expire)
    try:
        for paged in page:
            if not paged.done.done():
                with suppress(DynamoError):
                    await paged.done
    except asyncio.CancelledError:
        for paged in page:
            paged.done.cancel()
        raise
    finally:
        timer.cancel()
