"""Coordinates one read: asks replicas, counts answers, fetches missing values, repairs primaries.

One replica is asked for the whole object, the others only for its clock. Nearly always all clocks
are equal, and one object crosses the network. If they differ, the objects with unknown values are
fetched. Values that a clock shows to be gone are removed without fetching.

A read continues after its answer: when the last reply is in, primaries that are behind are sent the
merged state (`read_repair.py`).

New replicas that are still copying the partition are asked too. That they hold nothing yet is no
difference to repair.
"""

import asyncio
import logging

from dynamo.core.cluster.ring import Route, Slot
from dynamo.core.codec import (
    clock_of,
    decode_clock,
    decode_siblings,
    encode_siblings,
    only_tombstones,
)
from dynamo.core.ids import NodeId
from dynamo.core.joint_quorum import read_tally
from dynamo.core.quorum import ReadQuorum, Verdict
from dynamo.core.siblings import EMPTY, Clock, Siblings
from dynamo.errors import (
    CodecError,
    DeadlineExceeded,
    DynamoError,
    PlacementPassed,
    QuorumError,
)
from dynamo.node.calls import Send, is_passed
from dynamo.node.requests.read_repair import repair_primaries
from dynamo.node.requests.tracing import Notes
from dynamo.node.stats import Counters
from dynamo.rpc.messages import MISSING, Held, ReplicaGet, Reply

log = logging.getLogger(__name__)

HEDGE_S = 0.02
"""How long a read with its quorum waits for the object before it asks another replica for it."""


class ReadReport:
    """Facts about a read besides the state it found.

    Attributes:
        primaries: number of primaries that had answered. Without any, the read knows only what was
            written while the primaries could not be reached.
    """

    __slots__ = ("primaries",)

    def __init__(self) -> None:
        self.primaries = 0


class Read:
    """One read and the answers to it.

    Attributes:
        done: gets the merged state of all nodes that answered, or the error. After
            `PlacementPassed` the read has to be made anew.
        met: whether the quorum was met. A read may return "not found" without it.
    """

    __slots__ = (
        "_clocks",
        "_clocks_equal",
        "_counters",
        "_decoded",
        "_epoch",
        "_fetching",
        "_hedge",
        "_hedged",
        "_incomplete",
        "_key",
        "_newcomers",
        "_notes",
        "_object_from",
        "_repair_until_s",
        "_repaired",
        "_replica_timeout_s",
        "_send",
        "_slots",
        "_states",
        "_tally",
        "done",
        "met",
    )

    def __init__(
        self,
        key: bytes,
        route: Route,
        quorum: ReadQuorum,
        *,
        me: NodeId,
        send: Send,
        replica_timeout_s: float,
        repair_until_s: float | None,
        counters: Counters,
        notes: Notes | None = None,
    ) -> None:
        """Send nothing yet.

        Args:
            key: encoded key.
            route: the nodes to ask.
            quorum: the answers that are needed.
            me: this node; it is asked for the whole object if it is among the slots.
            send: sends a request to a node.
            replica_timeout_s: a node that does not answer in this time has failed.
            repair_until_s: loop time after which no primary is repaired, because the values found
                may have been deleted and forgotten since. None: no repair at all.
            counters: count fetches and repairs.
            notes: the record for the receipt, if the client wants one.

        Raises:
            QuorumError: too few nodes can be asked; definite.
        """
        self._key = key
        self._slots = slots = route.slots
        self._newcomers = newcomers = route.preference.newcomers
        self._epoch = route.epoch
        self._send = send
        self._replica_timeout_s = replica_timeout_s
        self._counters = counters
        self._notes = notes
        self._repair_until_s = repair_until_s
        self._repaired = repair_until_s is None
        self._clocks: dict[NodeId, bytes] = {}
        self._states: dict[NodeId, Siblings] = {}
        self._decoded: dict[bytes, Clock] = {}
        self._incomplete: set[NodeId] = set()
        self._fetching: set[NodeId] = set()
        self._hedge: asyncio.TimerHandle | None = None
        self._hedged = False
        self._clocks_equal = True
        self.met = False
        self._tally = tally = read_tally(quorum, route.preference.sets)
        self._object_from: NodeId | None = slots[0].node if slots else None
        for node, stands_in_for in slots:
            tally.asked(primary=stands_in_for is None, place=stands_in_for or node)
            if node == me and node not in newcomers:
                self._object_from = me
        if tally.verdict is Verdict.LOST:
            what, needed, got = tally.shortfall(before_sending=True)
            raise QuorumError(what, needed=needed, got=got, definite=True)
        self.done: asyncio.Future[Siblings] = asyncio.get_running_loop().create_future()

    def start(self) -> None:
        """Ask all nodes; the one with the object last, as this node may answer immediately."""
        object_slot: Slot | None = None
        if self._notes is not None:
            for node, stands_in_for in self._slots:
                self._notes.asked(node, stands_in_for)
        for slot in self._slots:
            if slot.node == self._object_from:
                object_slot = slot
            else:
                self._ask(slot, version_only=True)
        if object_slot is not None:
            self._ask(object_slot, version_only=False)

    def _ask(self, slot: Slot, *, version_only: bool) -> None:
        request = ReplicaGet(self._key, slot.stands_in_for or "", version_only, self._epoch)
        self._send(slot.node, request, self._replica_timeout_s, self._on_reply)

    def _on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        place = self._place_of(node)
        primary = place == node
        if type(reply) is Held and reply.data == MISSING and node in self._newcomers:
            self._tally.missing(primary=primary, place=place)
        elif type(reply) is Held and self._record(
            node, reply.data, whole=node == self._object_from
        ):
            if reply.may_lack:
                self._incomplete.add(node)
                self._tally.failed(primary=primary, place=place)
            elif self._clocks[node] == MISSING:
                self._tally.missing(primary=primary, place=place)
            else:
                self._tally.found(primary=primary, place=place)
        elif is_passed(reply):
            self._begin_anew()
        else:
            self._tally.failed(primary=primary, place=place)
            if node == self._object_from:
                self._object_from = None
        if self._notes is not None:
            self._note(self._notes, node, reply)
        self._advance()

    def _note(self, notes: Notes, node: NodeId, reply: Reply | DynamoError) -> None:
        clock = self._clocks.get(node)
        if clock is None:
            notes.failed(node, reply)
        else:
            notes.held(node, clock)

    def fill(self, report: ReadReport) -> None:
        """Fill in the report."""
        report.primaries = sum(
            stands_in_for is None and node in self._clocks and node not in self._incomplete
            for node, stands_in_for in self._slots
        )

    def _begin_anew(self) -> None:
        """The replicas of the key have changed, so no answer to this read counts."""
        self._repaired = True
        if not self.done.done():
            self.done.set_exception(PlacementPassed("the placement has changed"))

    def _place_of(self, node: NodeId) -> NodeId:
        """The primary whose place a node takes, itself if it is one."""
        for slot in self._slots:
            if slot.node == node:
                return slot.stands_in_for or node
        raise AssertionError(f"{node} was not asked")

    def _record(self, node: NodeId, data: bytes, *, whole: bool) -> bool:
        """Record what `node` holds. Returns False if it does not decode."""
        clock = data
        try:
            if data != MISSING:
                if whole:
                    self._states[node] = decode_siblings(data)
                    clock = clock_of(data)
                elif clock not in self._clocks.values():
                    self._decoded[clock] = decode_clock(clock)
        except CodecError as error:
            log.error("a replica's answer does not decode", extra={"peer": node, "why": str(error)})
            return False
        clocks = self._clocks
        if clocks and self._clocks_equal:
            self._clocks_equal = next(iter(clocks.values())) == clock
        clocks[node] = clock
        return True

    def _advance(self) -> None:
        """Resolve `done` if the tally is decided, and repair primaries after the last answer."""
        if not self.done.done():
            verdict = self._tally.verdict
            if verdict is Verdict.MET:
                known = self._result()
                if known is not None and not self.done.done():
                    self.met = True
                    self.done.set_result(known)
            elif verdict is Verdict.LOST:
                self._give_up()
        if self._tally.settled and not self._fetching and not self._clocks_equal:
            self._repair_primaries()

    def _give_up(self) -> None:
        if self._tally.only_not_found:
            self.done.set_result(EMPTY)
            return
        if self._tally.may_be_not_found:
            known = self._merged()
            if known is None or self.done.done():
                return  # the objects of the other replicas are being fetched, or were just now
            if not len(known) or only_tombstones(encode_siblings(known)):
                if self._tally.settled:
                    self.done.set_result(EMPTY)
                return
        what, needed, got = self._tally.shortfall()
        self.done.set_exception(QuorumError(what, needed=needed, got=got, definite=True))

    def _result(self) -> Siblings | None:
        """The merged state of all nodes that answered; None while an object is being fetched."""
        if self._clocks_equal:
            if next(iter(self._clocks.values())) == MISSING:
                return EMPTY
            if self._states:
                return next(iter(self._states.values()))
        object_from = self._object_from
        if object_from is not None and object_from not in self._clocks and not self._hedged:
            self._wait_for_object()
            return None
        return self._merged()

    def _wait_for_object(self) -> None:
        """Wait a moment for the object, which is probably on its way."""
        if self._hedge is None:
            loop = asyncio.get_running_loop()
            self._hedge = loop.call_later(HEDGE_S, self._stop_waiting_for_object)

    def _stop_waiting_for_object(self) -> None:
        self._hedged = True
        self._advance()

    def _merged(self) -> Siblings | None:
        """Merge all states and clocks; None if an object must be fetched first."""
        known = EMPTY
        for state in self._states.values():
            known = known.merge(state)
        clock = known.clock()
        gone: list[Clock] = []
        for node, encoded in self._clocks.items():
            if encoded == MISSING or node in self._states:
                continue
            theirs = self._decoded.get(encoded) or decode_clock(encoded)
            if theirs.missing_from(clock):
                self._fetch(node)
            gone.append(theirs)
            clock = clock.merge(theirs)
        if self._fetching:
            return None
        for theirs in gone:
            known = known.supersede(theirs.gone())
        return known

    def _fetch(self, node: NodeId) -> None:
        if node in self._fetching:
            return
        self._fetching.add(node)
        self._counters.objects_fetched += 1
        if self._notes is not None:
            self._notes.fetches()
        slot = next(slot for slot in self._slots if slot.node == node)
        request = ReplicaGet(self._key, slot.stands_in_for or "", False, self._epoch)
        self._send(node, request, self._replica_timeout_s, self._on_fetched)

    def _on_fetched(self, node: NodeId, reply: Reply | DynamoError) -> None:
        self._fetching.discard(node)
        if (
            type(reply) is not Held
            or reply.data == MISSING
            or not self._record(node, reply.data, whole=True)
        ):
            self._clocks.pop(node, None)
            if node not in self._incomplete:
                place = self._place_of(node)
                self._tally.retracted(primary=place == node, place=place)
        if self._notes is not None:
            self._notes.fetched(node, self._clocks.get(node), reply)
        self._advance()

    def _repair_primaries(self) -> None:
        """Send the merged state to each primary that is behind."""
        if self._repaired or not self._clocks:
            return
        known = self._merged()
        if known is None:
            return
        self._repaired = True
        assert self._repair_until_s is not None
        if asyncio.get_running_loop().time() > self._repair_until_s:
            return
        repair_primaries(
            self._key,
            known,
            self._slots,
            self._clocks,
            send=self._send,
            timeout_s=self._replica_timeout_s,
            counters=self._counters,
            notes=self._notes,
        )

    def expire(self) -> None:
        """The deadline of the request has passed."""
        if not self.done.done():
            self.done.set_exception(DeadlineExceeded(definite=True))
