"""Records what happens to a request, to build its request trace (`Receipt`).

Only requests that ask for a receipt are traced, and a traced read queries all replicas. Once the
result is known, `wait_for_all_answers` waits for the remaining replicas, so that the receipt
includes every replica except stragglers. Other requests keep only their replies, from which
`trace_of_replies` builds a less detailed receipt.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from dynamo.core.ids import NodeId
from dynamo.core.receipts import (
    REASON_CHARS_MAX,
    Outcome,
    QuorumTrace,
    Receipt,
    ReplicaAnswer,
    decode_receipt,
    encode_receipt,
    version_tag,
)
from dynamo.errors import CodecError, DynamoError, PeerLost, RequestError
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.messages.base import Done, Reply

log = logging.getLogger(__name__)


class Trace:
    """Records the read and the write of one request, for its receipt.

    Attributes:
        stragglers: the nodes that the request has stopped waiting for.
    """

    def __init__(self, clock_s: Callable[[], float], detector: StragglerDetector) -> None:
        self.stragglers: set[NodeId] = set()
        self._detector = detector
        self._clock_s = clock_s
        self._read: TraceRecorder | None = None
        self._write: TraceRecorder | None = None
        self._forwarded_write: QuorumTrace | None = None
        self._forwarded_read: QuorumTrace | None = None
        self._asked_s: dict[NodeId, list[float]] = {}  # outstanding requests only
        self._changed = asyncio.Event()

    def begin_read(self, me: NodeId) -> "TraceRecorder":
        """Start recording a read that this node coordinates."""
        self._read = TraceRecorder(self, me, self._clock_s)
        return self._read

    def begin_write(self, me: NodeId) -> "TraceRecorder":
        """Start recording a write that this node coordinates."""
        self._forwarded_write = None
        self._write = TraceRecorder(self, me, self._clock_s)
        return self._write

    def cancel_write(self) -> None:
        """Drop the record of a write that turns out to send nothing."""
        self._write = None

    def record_write_quorum_met(self) -> None:
        """Record the time at which the write has met its quorum."""
        assert self._write is not None, "begin_write comes first"
        self._write.record_quorum_met()

    def record_forward(self, node: NodeId, me: NodeId) -> None:
        """Record that the write was forwarded to `node`. Details come with that node's receipt."""
        self._forwarded_write = QuorumTrace(coordinator=node, forwarded_by=me)

    def add_forwarded_receipt(self, node: NodeId, me: NodeId, receipt: str, took_s: float) -> None:
        """Add the receipt of a forwarded write.

        Args:
            node: the coordinator.
            me: the node that forwarded the write.
            receipt: encoded; "" if the coordinator sent none.
            took_s: the time between forwarding the write and receiving the reply.
        """
        if not receipt:
            return
        try:
            theirs = decode_receipt(receipt)
        except CodecError as error:
            log.error("a receipt makes no sense", extra={"peer": node, "reason": str(error)})
            return
        self.stragglers.update(theirs.stragglers)
        if theirs.read is not None:
            self._forwarded_read = replace(theirs.read, forwarded_by=me)
            self._forwarded_write = None
        if (account := theirs.write) is not None:
            hop_ms = max(_ms(took_s) - (account.took_ms or 0.0), 0.0)
            self._forwarded_write = replace(account, forwarded_by=me, hop_ms=round(hop_ms, 3))

    async def wait_for_all_answers(self, until_s: float) -> None:
        """Wait for all nodes except stragglers, but at most until `until_s` on the loop's clock."""
        if self._asked_s and self._detector.is_hedging:
            self._detector.watch(self._find_stragglers, min(map(min, self._asked_s.values())))
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(until_s):
                    while self._asked_s.keys() - self.stragglers:
                        self._changed.clear()
                        await self._changed.wait()
        finally:
            self._detector.unwatch(self._find_stragglers)

    def _find_stragglers(self) -> bool:
        awaited = {node: times_s[0] for node, times_s in self._asked_s.items()}
        self.stragglers |= self._detector.find(awaited, 1, is_write=True).stragglers
        self._changed.set()
        return True

    def receipt(self) -> Receipt:
        """Build the receipt from what has been recorded so far."""
        write = self._forwarded_write
        if write is None and self._write is not None:
            write = self._write.reply_trace()
        return Receipt(
            read=self._read.reply_trace() if self._read else self._forwarded_read,
            write=write,
            stragglers=tuple(sorted(self.stragglers)),
        )

    def attach_to(self, error: DynamoError) -> None:
        """Attach the receipt recorded so far to the request's error."""
        receipt = self.receipt()
        if not receipt.is_empty:
            error.receipt = encode_receipt(receipt)
        if isinstance(error, RequestError) and receipt.write is not None:
            error.acks = max(error.acks, receipt.write.acks)

    def record_request(self, node: NodeId) -> None:
        """Record a request to a node. The receipt waits for its reply."""
        self._asked_s.setdefault(node, []).append(self._clock_s())

    def record_answer(self, node: NodeId) -> None:
        """Record that the oldest outstanding request to a node has received a reply or failed."""
        del self._asked_s[node][0]
        if not self._asked_s[node]:
            del self._asked_s[node]
        self._changed.set()


class _TracedCall:
    """One request to one node, and its result."""

    __slots__ = ("asked_s", "node", "outcome", "reason", "stands_in_for", "took_s", "version")

    def __init__(self, node: NodeId, stands_in_for: NodeId | None, asked_s: float) -> None:
        self.asked_s = asked_s
        self.node = node
        self.stands_in_for = stands_in_for
        self.outcome = Outcome.NO_ANSWER
        self.version = ""
        self.reason = ""
        self.took_s: float | None = None

    def answer(self) -> ReplicaAnswer:
        return ReplicaAnswer(
            node=self.node,
            outcome=self.outcome,
            stands_in_for=self.stands_in_for,
            version=self.version,
            reason=self.reason[:REASON_CHARS_MAX],
            took_ms=None if self.took_s is None else _ms(self.took_s),
            asked_ms=_ms(self.asked_s),
        )


class TraceRecorder:
    """Records each replica's reply to one read or write, on the coordinator."""

    def __init__(self, trace: Trace, me: NodeId, clock_s: Callable[[], float]) -> None:
        self._trace = trace
        self._me = me
        self._clock_s = clock_s
        self._began_s = clock_s()
        self._met_s: float | None = None
        self._version = ""
        self._term: int | None = None
        self._replicas: dict[NodeId, _TracedCall] = {}
        self._repairs: dict[NodeId, _TracedCall] = {}
        self._hints: list[_TracedCall] = []

    def reply_trace(self) -> QuorumTrace:
        """Return what has been recorded so far, for the receipt."""
        return QuorumTrace(
            coordinator=self._me,
            version=self._version,
            term=self._term,
            met_ms=None if self._met_s is None else _ms(self._met_s - self._began_s),
            took_ms=_ms(self._took_s()),
            replicas=tuple(note.answer() for note in self._replicas.values()),
            repairs=tuple(note.answer() for note in self._repairs.values()),
            hints=tuple(note.answer() for note in self._hints),
        )

    def _took_s(self) -> float:
        took_s = 0.0
        for note in (*self._replicas.values(), *self._repairs.values(), *self._hints):
            if note.took_s is None:
                return self._clock_s() - self._began_s
            took_s = max(took_s, note.took_s)
        return took_s

    def record_quorum_met(self) -> None:
        """Record the time at which the quorum was met."""
        self._met_s = self._clock_s()

    def record_version(self, clock: bytes, term: int | None = None) -> None:
        """Record the clock of the version that was read or written, and a write's Paxos term."""
        self._term = term
        self._version = version_tag(clock)

    # -- replicas --------------------------------------------------------------------------------

    def record_request(self, node: NodeId, stands_in_for: NodeId | None) -> None:
        """Record that a replica was sent the request."""
        self._replicas[node] = self._ask(node, stands_in_for)

    def record_straggler(self, node: NodeId) -> None:
        """Record that the request has stopped waiting for a node."""
        self._trace.stragglers.add(node)

    def record_read_answer(self, node: NodeId, clock: bytes) -> None:
        """Record that a node replied to a read with this clock."""
        note = self._replicas[node]
        note.version = version_tag(clock)
        self._end(note, Outcome.FOUND if clock else Outcome.MISSING)

    def record_write_answer(self, node: NodeId, reply: Reply | DynamoError) -> None:
        """Record that a node stored the write or rejected it."""
        self._conclude(self._replicas[node], reply)

    def record_read_failure(self, node: NodeId, reply: Reply | DynamoError) -> None:
        """Record that a read from a node failed."""
        self._fail(self._replicas[node], reply)

    def record_fetch_request(self, node: NodeId) -> None:
        """Record that a node that replied with only its clock was asked for the whole object."""
        self._trace.record_request(node)

    def record_fetch_answer(
        self, node: NodeId, clock: bytes | None, reply: Reply | DynamoError
    ) -> None:
        """Record that a node sent the whole object with this clock, or failed (`clock` is None)."""
        note = self._replicas[node]
        self._trace.record_answer(node)
        if clock is not None:
            note.version = version_tag(clock)
        else:
            note.outcome, note.reason = _failure(reply)

    # -- read repairs and hints ------------------------------------------------------------------

    def record_repair_request(self, node: NodeId, clock: bytes) -> None:
        """Record that read repair sends the state with this clock to a primary."""
        note = self._repairs[node] = self._ask(node, None)
        note.version = version_tag(clock)

    def record_repair_answer(self, node: NodeId, reply: Reply | DynamoError) -> None:
        """Record that a primary stored a read repair, or failed to."""
        self._conclude(self._repairs[node], reply)

    def record_hint(self, primary: NodeId) -> Callable[[NodeId, Reply | DynamoError], None]:
        """Record a hint that the coordinator keeps. Returns the callback for its commit."""
        note = self._ask(self._me, primary)
        self._hints.append(note)

        def kept(_node: NodeId, reply: Reply | DynamoError) -> None:
            self._conclude(note, reply)

        return kept

    # --------------------------------------------------------------------------------------------

    def _ask(self, node: NodeId, stands_in_for: NodeId | None) -> _TracedCall:
        self._trace.record_request(node)
        return _TracedCall(node, stands_in_for, self._clock_s() - self._began_s)

    def _conclude(self, note: _TracedCall, reply: Reply | DynamoError) -> None:
        if type(reply) is Done:
            self._end(note, Outcome.STORED)
        else:
            self._fail(note, reply)

    def _fail(self, note: _TracedCall, reply: Reply | DynamoError) -> None:
        outcome, note.reason = _failure(reply)
        self._end(note, outcome)

    def _end(self, note: _TracedCall, outcome: Outcome) -> None:
        note.outcome = outcome
        note.took_s = self._clock_s() - self._began_s
        self._trace.record_answer(note.node)


Replies = dict[NodeId, tuple[bytes | Reply | DynamoError, float]]
"""By node: the clock that it reported or else its reply, and the stopwatch time of arrival."""


def trace_of_replies(
    me: NodeId,
    began_s: float,
    slots: Iterable[tuple[NodeId, NodeId | None]],
    asked_s: Mapping[NodeId, float],
    replies: Replies,
) -> QuorumTrace:
    """Build a reduced receipt from the replies to a request that was not traced.

    `asked_s` contains the send times of the nodes that were not asked at `began_s`.
    """
    answers = []
    for node, stands_in_for in slots:
        note = _TracedCall(node, stands_in_for, asked_s.get(node, began_s) - began_s)
        if node in replies:
            reply, came_s = replies[node]
            note.took_s = came_s - began_s
            if isinstance(reply, bytes):
                note.outcome = Outcome.FOUND if reply else Outcome.MISSING
                note.version = version_tag(reply)
            elif type(reply) is Done:
                note.outcome = Outcome.STORED
            else:
                note.outcome, note.reason = _failure(reply)
        answers.append(note.answer())
    return QuorumTrace(coordinator=me, replicas=tuple(answers))


def _failure(reply: Reply | DynamoError) -> tuple[Outcome, str]:
    if isinstance(reply, PeerLost):
        return Outcome.NO_ANSWER, str(reply)
    if isinstance(reply, DynamoError):
        return Outcome.FAILED, str(reply)
    return Outcome.FAILED, "its answer makes no sense"


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 3)
