"""The coordinator's side of Paxos: the leadership terms that it holds, and its updates' ballots.

A term is not a lease. Each update reads a majority, and so finds out if its term is over.

A new term makes replicas refuse the writes of the old one, whose outcome is then unknown. So a node
first asks the others to end their terms, and waits for their updates. This only avoids errors;
correctness does not depend on it.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.core.versioning import stamps
from dynamo.errors import NotReady, StorageError
from dynamo.node.calls import raise_if_error
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.paxos.acceptor import Acceptor
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.messages.paxos import EndTerm, PromisesReply
from dynamo.storage.objects import ObjectStore

FLOOR_LAG_US: Final = 10_000_000
"""The increment of the *floor*, the time up to which replicas refuse the stamps of plain SETs.

Before an update that may delete its key, the floor is raised until it is one to two increments
behind the cluster time.
"""

HANDOVER_S_MAX: Final = 0.5

FAILED_KEYS_MAX: Final = 256
"""How many keys with an unacknowledged last write one Paxos term may have before it is ended."""


class CannotCoordinate(NotReady):
    """This node cannot store its own promise, so the next primary has to coordinate."""


class Term:
    """A Paxos term in which this node coordinates the ordered updates of a partition.

    Attributes:
        name: the term's encoding in ordering stamps.
        last_stamps: by key, the last stamp written in this term. Kept while the key has updates in
            flight, or is among `failed_keys`.
        failed_keys: the keys whose last write was not acknowledged, so that a read may miss it.
        is_over: no further update may be stamped in it.
    """

    def __init__(self, partition: int, name: bytes) -> None:
        self.partition = partition
        self.name = name
        self.last_stamps: dict[bytes, bytes] = {}
        self.is_over = False
        self.failed_keys: set[bytes] = set()
        self._running_updates: dict[bytes, int] = {}
        self._on_idle: dict[NodeId, Callable[[], None]] = {}

    def record_update_started(self, key: bytes) -> None:
        """Count an update of `key` as running in this term, from the start of its read."""
        self._running_updates[key] = self._running_updates.get(key, 0) + 1

    def record_update_ended(self, key: bytes) -> None:
        """Count an update of `key` as ended.

        If no other update is running in this term, the `on_idle` callbacks given to `end` run.
        """
        if others := self._running_updates.pop(key) - 1:
            self._running_updates[key] = others
            return
        if key not in self.failed_keys:
            self.last_stamps.pop(key, None)
        elif len(self.failed_keys) > FAILED_KEYS_MAX:
            self.is_over = True
        while self._on_idle and not self._running_updates:
            self._on_idle.popitem()[1]()

    def end(self, successor: NodeId, on_idle: Callable[[], None]) -> None:
        """End this term for new updates, and call `on_idle` when the running ones have ended."""
        self.is_over = True
        if given_up := self._on_idle.pop(successor, None):
            given_up()
        if self._running_updates:
            self._on_idle[successor] = on_idle
        else:
            on_idle()


class TermRegistry(Part):
    """The Paxos terms in which this process coordinates ordered updates. Keys are encoded."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        objects: ObjectStore,
        stragglers: StragglerDetector,
        acceptor: Acceptor,
    ) -> None:
        self.acceptor = acceptor
        self._view = view
        self._promises = acceptor.promises
        self._partition_of = view.ring.partition_of
        self._stragglers = stragglers
        self._passed_ms = time.majority_lower_bound_ms
        self._clock_s = asyncio.get_running_loop().time
        self._stopwatch_s = ctx.stopwatch_s
        self._cluster_name = ctx.cluster.name
        self.cluster_tag = b""
        self._process = self._serial = stamps.initial_stamp_serial(objects.dot_generator.process_id)
        self._offset_us = 0
        self._terms: dict[int, Term] = {}
        self._locks: dict[int, asyncio.Lock] = {}
        self._terms_begun = 0
        self._has_disk_failed = False
        view.on_placement.insert(0, self._on_placement)  # first, before waiting requests resume

    def handlers(self) -> Handlers:
        return {EndTerm: self._end}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "coordinated_partitions",
                "partitions for which this node coordinates ordered requests",
                lambda: sum(map(self.is_current, self._terms.values())),
            ),
            CounterMetric(
                "coordinator_changes",
                "times this node became the coordinator of a partition",
                lambda: self._terms_begun,
            ),
        ]

    def _on_placement(self) -> None:
        self.cluster_tag = stamps.cluster_tag(self._cluster_name, self._view.placement.born_ms)
        for term in self._terms.values():
            term.is_over |= self._view.me not in self._view.placement.replicas[term.partition]

    # -- ballots and stamps ----------------------------------------------------------------------

    def current_term(self, key: bytes) -> Term | None:
        """The term in which this node coordinates a key, as far as it knows."""
        term = self._terms.get(self._partition_of(key))
        return term if term is not None and self.is_current(term) else None

    def current_term_number(self, key: bytes) -> int:
        """The number of the term in which this node coordinates a key; 0 if there is none."""
        return stamps.term_number(term.name) if (term := self.current_term(key)) else 0

    def is_current(self, term: Term) -> bool:
        """Whether this node has neither ended a term nor heard of a higher one."""
        return not term.is_over and self._promises.terms[term.partition] == term.name

    def ballot_for_update(self, term: Term, *, may_delete: bool = True) -> bytes:
        """The ballot for an ordered update; b"" if `ensure_term_and_promise` must be called first.

        Only an update that may delete its key raises the floor, the time up to which replicas
        refuse the stamps of plain SETs (`FLOOR_LAG_US`). Each rise costs the replicas a disk flush.
        """
        floor_us = self._floor_us() if may_delete else self._promises.floor_us
        if not self._promises.has_promised(term.partition, term.name, floor_us):
            return b""
        return stamps.ballot_of_ordered_update(self.cluster_tag, floor_us, term.name)

    def ballot_of_plain_set(self) -> bytes:
        """The ballot of a plain SET, which is made from the current time.

        Replicas refuse SETs stamped at or before a time, the *floor*. If the floor is in the
        future, as after clocks were set back, the ballot gets a time after it.
        """
        clock_us = int(self._clock_s() * 1e6)
        instant_us = max(1000 * self._passed_ms(), clock_us + self._offset_us)
        if instant_us <= self._promises.floor_us:
            instant_us = self._promises.floor_us + FLOOR_LAG_US
            self._offset_us = instant_us - clock_us
        return stamps.ballot_of_plain_set(self.cluster_tag, instant_us)

    def new_stamp(self, base: bytes, ballot: bytes) -> bytes:
        """A new ordering stamp above the stamp `base`, for an update that read with `ballot`."""
        self._serial += 1
        return stamps.stamp_after(base, ballot, self._serial)

    def _floor_us(self) -> int:
        by_time_us = (1000 * self._passed_ms() // FLOOR_LAG_US - 1) * FLOOR_LAG_US
        return max(by_time_us, self._promises.floor_us)

    # -- a change of coordinator -----------------------------------------------------------------

    async def ensure_term_and_promise(self, key: bytes) -> None:
        """Begin a Paxos term for a key unless this node holds one, and store this node's promise.

        Raises:
            CannotCoordinate: the promise could not be written to disk, or the disk has stalled.
            Overloaded: too many writes wait for the disk.
        """
        partition = self._partition_of(key)
        async with self._locks.setdefault(partition, asyncio.Lock()):
            floor_us = 0
            if (term := self.current_term(key)) is None:
                # Test the disk with an empty promise first, so that a node that cannot coordinate
                # does not end another node's term.
                if self._has_disk_failed:
                    await self._promise(key, {}, 0)
                highest, floor_us = await self._end_others(key, partition)
                term = Term(partition, stamps.next_paxos_term(highest, self._process))
                self._terms[partition] = term
                self._terms_begun += 1
            if not self.ballot_for_update(term):
                floor_us = max(floor_us, self._floor_us())
                await self._promise(key, {partition: term.name}, floor_us)

    async def _promise(self, key: bytes, terms: dict[int, bytes], floor_us: int) -> None:
        outcomes: asyncio.Queue[StorageError | None] = asyncio.Queue(2)
        began_s = self._stopwatch_s()
        n = len(self._view.primaries(key))  # a change of `n_val` would not wake the check

        def give_up_if_stalled() -> bool:
            if is_stalled := self._is_disk_straggling(key, n, began_s):
                outcomes.put_nowait(StorageError("disk has stalled"))
            return not is_stalled

        if self._stragglers.is_hedging:
            self._stragglers.watch(give_up_if_stalled, began_s)
        try:
            self._promises.promise(terms, floor_us, outcomes.put_nowait)
            raise_if_error(await outcomes.get())
        except StorageError as error:
            self._has_disk_failed = True
            raise CannotCoordinate(f"{self._view.me} cannot coordinate: {error}") from error
        finally:
            self._stragglers.unwatch(give_up_if_stalled)
        self._has_disk_failed = False

    def _is_disk_straggling(self, key: bytes, n: int, since_s: float) -> bool:
        """Whether a majority of the key's primaries could take over from this node's slow disk."""
        view = self._view
        needed = majority(n)
        preference = view.preference_list(key, n)
        verdict = self._stragglers.find({view.me: since_s}, needed, preference, is_write=True)
        return len(verdict.responsive & set(preference.primaries)) >= needed

    async def _end_others(self, key: bytes, partition: int) -> tuple[bytes, int]:
        """Ask the primaries and the last coordinator to end their Paxos terms for a partition.

        Lagging nodes and stragglers are skipped. Returns the highest term and the highest floor for
        SET stamps (`FLOOR_LAG_US`) that any answering node has promised.
        """
        view = self._view
        nodes = {view.me, *view.primaries(key), self.acceptor.coordinators.get(partition, view.me)}
        nodes -= view.lagging - {view.me}
        requests = dict.fromkeys(sorted(nodes & view.reachable), EndTerm(partition))
        replies = await self._stragglers.call_responsive(requests, HANDOVER_S_MAX)
        told = [reply for reply in replies.values() if isinstance(reply, PromisesReply)]
        told.append(self.acceptor.promised_terms([partition]))
        return max(term for reply in told for term in reply.terms), max(
            reply.floor_us for reply in told
        )

    def _end(self, request: EndTerm, incoming: IncomingCall) -> None:
        def answer() -> None:
            incoming.respond(self.acceptor.promised_terms([request.partition]))

        if (term := self._terms.get(request.partition)) is None:
            answer()
        else:
            term.end(incoming.node, answer)

    def on_write_refused(self, key: bytes, stamp: bytes) -> None:
        """A replica has refused a write. End the current term if the write belongs to it."""
        if (term := self.current_term(key)) is not None and term.name == stamps.term_of(stamp):
            term.is_over = True
