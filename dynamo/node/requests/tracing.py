"""Records what happens to a request, to build its request trace (`Receipt`).

Only requests that ask for a trace are traced. They take the same steps as any other, except that
a read asks the remaining replicas as soon as it has its result. `wait_for_all_answers` then waits
for them, so that the trace includes every replica except stragglers. Other requests keep only
their replies, from which `trace_of_replies` builds a less detailed trace.

Nodes' clocks are never compared. The times in a coordinator's trace are shifted by the time at
which the request was forwarded to it, which preserves the order of events.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from dynamo.core.cluster.preference_list import Route
from dynamo.core.ids import NodeId
from dynamo.core.receipts import (
    REASON_CHARS_MAX,
    AwaitedHint,
    Forward,
    ForwardOutcome,
    Outcome,
    QuorumTrace,
    Receipt,
    ReplicaAnswer,
    decode_awaited_hints,
    decode_receipt,
    encode_receipt,
    version_tag,
)
from dynamo.errors import CodecError, DynamoError, PeerLost, PeerUnreachable, RequestError
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.replicas import WriteDone

log = logging.getLogger(__name__)

# A trace is sent in a header, so a request that is retried keeps only its latest attempts.
_ATTEMPTS_MAX = 3
_FORWARDS_MAX = 8


class Trace:
    """Records the read and the write of one request, for its trace.

    Attributes:
        stragglers: the nodes that the request has stopped waiting for.
    """

    def __init__(self, clock_s: Callable[[], float], detector: StragglerDetector) -> None:
        self.stragglers: set[NodeId] = set()
        self._detector = detector
        self._clock_s = clock_s
        self._began_s = clock_s()
        self._reads = deque[TraceRecorder | QuorumTrace](maxlen=_ATTEMPTS_MAX)
        self._writes = deque[TraceRecorder | QuorumTrace](maxlen=_ATTEMPTS_MAX)
        self._forwards = deque[Forward](maxlen=_FORWARDS_MAX)
        self._unreported_write: QuorumTrace | None = None  # forwarded, but without a trace
        self._is_next_read_hedge = False
        self._is_abridged = False
        self._asked_s: dict[NodeId, list[float]] = {}  # outstanding requests only
        self._changed = asyncio.Event()

    @property
    def elapsed_ms(self) -> float:
        """The time since the request began on this node."""
        return _ms(self._clock_s() - self._began_s)

    def begin_read(self, me: NodeId) -> "TraceRecorder":
        """Start recording a read that this node coordinates."""
        recorder = TraceRecorder(self, me, self._clock_s, is_hedge=self._is_next_read_hedge)
        self._is_next_read_hedge = False
        self._reads.append(recorder)
        return recorder

    def record_reroute(self, stragglers: Iterable[NodeId]) -> None:
        """Record that the read will be repeated without these nodes."""
        self.stragglers.update(stragglers)
        self._is_next_read_hedge = True

    def begin_write(self, me: NodeId) -> "TraceRecorder":
        """Start recording a write that this node coordinates."""
        recorder = TraceRecorder(self, me, self._clock_s)
        self._unreported_write = None
        self._writes.append(recorder)
        return recorder

    def record_bypass(self, node: NodeId, me: NodeId, probed_s: float) -> None:
        """Record that `node` was passed over as coordinator after a probe sent at `probed_s`."""
        self.stragglers.add(node)
        self._forwards.append(
            Forward(
                sender=me,
                node=node,
                outcome=ForwardOutcome.BYPASSED,
                asked_ms=_ms(max(probed_s - self._began_s, 0.0)),
                took_ms=self.elapsed_ms,
            )
        )

    def record_forward(self, node: NodeId, me: NodeId) -> None:
        """Record that the write was forwarded to `node`. Details come with that node's trace."""
        self._unreported_write = QuorumTrace(coordinator=node, forwarded_by=me)
        outcome = ForwardOutcome.NO_ANSWER
        self._forwards.append(
            Forward(sender=me, node=node, outcome=outcome, asked_ms=self.elapsed_ms)
        )

    def add_forwarded_receipt(
        self, node: NodeId, me: NodeId, reply: WriteDone | DynamoError, sent_s: float
    ) -> None:
        """Record the reply to the write that `me` last forwarded to `node`, and add its trace."""
        took_s = self._clock_s() - sent_s
        receipt = reply.receipt
        error = reply if isinstance(reply, DynamoError) else None
        sent = self._forwards.pop()
        outcome, reason = _forward_outcome(error)
        self._forwards.append(
            replace(sent, outcome=outcome, reason=reason, took_ms=self.elapsed_ms)
        )
        if not receipt:
            return
        try:
            theirs = decode_receipt(receipt)
        except CodecError as invalid:
            log.error(
                "invalid request trace received", extra={"peer": node, "reason": str(invalid)}
            )
            return

        def shift(ms: float | None) -> float | None:
            return None if ms is None else round(sent.asked_ms + ms, 3)

        def adopt(account: QuorumTrace) -> QuorumTrace:
            return replace(account, forwarded_by=me, began_ms=shift(account.began_ms))

        self.stragglers.update(theirs.stragglers)
        self._is_abridged |= theirs.is_abridged
        self._forwards.extend(
            replace(
                forward, asked_ms=shift(forward.asked_ms) or 0.0, took_ms=shift(forward.took_ms)
            )
            for forward in theirs.forwards
        )
        if theirs.read is not None:
            self._reads.extend(map(adopt, (*theirs.earlier_reads, theirs.read)))
        if (write := theirs.write) is not None:
            hop_ms = round(max(_ms(took_s) - (write.took_ms or 0.0), 0.0), 3)
            self._writes.extend(map(adopt, (*theirs.earlier_writes, replace(write, hop_ms=hop_ms))))
        if not theirs.is_empty:
            self._unreported_write = None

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
        self._detector.watcher.wake_on(self)
        self.stragglers |= self._detector.find(awaited, 1, is_write=True).stragglers
        self._changed.set()
        return True

    def receipt(self) -> Receipt:
        """Build the trace from what has been recorded so far."""
        reads, writes = (
            [
                attempt.reply_trace() if isinstance(attempt, TraceRecorder) else attempt
                for attempt in attempts
            ]
            for attempts in (self._reads, self._writes)
        )
        if self._unreported_write is not None:
            writes = [*writes, self._unreported_write][-_ATTEMPTS_MAX:]
        return Receipt(
            read=reads[-1] if reads else None,
            write=writes[-1] if writes else None,
            stragglers=tuple(sorted(self.stragglers)),
            forwards=tuple(self._forwards),
            earlier_reads=tuple(reads[:-1]),
            earlier_writes=tuple(writes[:-1]),
            is_abridged=self._is_abridged,
        )

    def attach_to(self, error: DynamoError) -> None:
        """Attach the trace recorded so far to the request's error."""
        receipt = self.receipt()
        if not receipt.is_empty:
            error.receipt = encode_receipt(receipt)
        if isinstance(error, RequestError) and receipt.write is not None:
            error.acks = max(error.acks, receipt.write.acks)

    def record_request(self, node: NodeId) -> None:
        """Record a request to a node. The trace waits for its reply."""
        self._asked_s.setdefault(node, []).append(self._clock_s())
        self._detector.watcher.notify(self)

    def record_answer(self, node: NodeId) -> None:
        """Record that the oldest outstanding request to a node has received a reply or failed."""
        del self._asked_s[node][0]
        if not self._asked_s[node]:
            del self._asked_s[node]
        self._detector.watcher.notify(self)
        self._changed.set()


@dataclass(slots=True)
class _TracedCall:
    """One request to one node, and its result."""

    node: NodeId
    stands_in_for: NodeId | None
    asked_s: float
    outcome: Outcome = Outcome.NO_ANSWER
    version: str = ""
    reason: str = ""
    took_s: float | None = None
    via: NodeId | None = None
    is_hedge: bool = False
    is_undelivered: bool = False
    awaited_hints: tuple[AwaitedHint, ...] = ()

    def set_failure(self, reply: Reply | DynamoError) -> None:
        self.outcome = Outcome.NO_ANSWER if isinstance(reply, PeerLost) else Outcome.FAILED
        self.reason = str(reply) if isinstance(reply, DynamoError) else "unexpected reply type"
        self.is_undelivered = isinstance(reply, PeerUnreachable)

    def set_write_result(self, reply: Reply | DynamoError) -> None:
        if type(reply) is Done:
            self.outcome = Outcome.STORED
        else:
            self.set_failure(reply)

    def set_clock(self, clock: bytes) -> None:
        self.outcome = Outcome.FOUND if clock else Outcome.MISSING
        self.version = version_tag(clock)

    def answer(self) -> ReplicaAnswer:
        return ReplicaAnswer(
            node=self.node,
            outcome=self.outcome,
            stands_in_for=self.stands_in_for,
            version=self.version,
            reason=self.reason[:REASON_CHARS_MAX],
            took_ms=None if self.took_s is None else _ms(self.took_s),
            asked_ms=_ms(self.asked_s),
            via=self.via,
            is_hedge=self.is_hedge,
            is_undelivered=self.is_undelivered,
            awaited_hints=self.awaited_hints,
        )


class TraceRecorder:
    """Records each replica's reply to one read or write, on the coordinator."""

    def __init__(
        self, trace: Trace, me: NodeId, clock_s: Callable[[], float], *, is_hedge: bool = False
    ) -> None:
        self._trace = trace
        self._me = me
        self._clock_s = clock_s
        self._is_hedge = is_hedge
        self._began_s = clock_s()
        self._summary = QuorumTrace(coordinator=me, began_ms=trace.elapsed_ms)
        self._order: dict[NodeId, int] = {}
        self._replicas: dict[NodeId, _TracedCall] = {}
        self._fetches: dict[NodeId, _TracedCall] = {}
        self._repairs: dict[NodeId, _TracedCall] = {}
        self._hints: list[_TracedCall] = []
        self._relays: dict[tuple[NodeId, NodeId], _TracedCall] = {}

    def reply_trace(self) -> QuorumTrace:
        """Return what has been recorded so far, for the trace."""
        nodes = sorted(self._replicas, key=lambda node: self._order.get(node, len(self._order)))
        return replace(
            self._summary,
            took_ms=_ms(self._took_s()),
            replicas=tuple(self._replicas[node].answer() for node in nodes),
            repairs=tuple(note.answer() for note in self._repairs.values()),
            hints=tuple(note.answer() for note in self._hints),
            fetches=tuple(note.answer() for note in self._fetches.values()),
            relays=tuple(note.answer() for note in self._relays.values()),
        )

    @property
    def _elapsed_s(self) -> float:
        return self._clock_s() - self._began_s

    def _took_s(self) -> float:
        took_s = 0.0
        for note in (*self._replicas.values(), *self._repairs.values(), *self._hints):
            if note.took_s is None:
                return self._elapsed_s
            took_s = max(took_s, note.took_s)
        return took_s

    def record_route(self, route: Route, needed: int) -> None:
        """Record the key's primaries, those that the route omits, and the size of the quorum."""
        primaries = tuple(route.preference.primaries)
        self._order = {node: at for at, (node, _) in enumerate(route.slots)}
        skipped = tuple(node for node in primaries if node not in self._order)
        self._summary = replace(self._summary, primaries=primaries, skipped=skipped, needed=needed)

    def record_quorum_met(self) -> None:
        """Record the time at which the quorum was first met."""
        if self._summary.met_ms is None:
            self._summary = replace(self._summary, met_ms=_ms(self._elapsed_s))

    def record_quorum_lost(self) -> None:
        """Record the time at which the quorum became impossible, or the request timed out."""
        self._summary = replace(self._summary, met_ms=None, lost_ms=_ms(self._elapsed_s))

    def record_version(self, clock: bytes, term: int | None = None) -> None:
        """Record the clock of the version that was read or written, and a write's Paxos term."""
        self._summary = replace(self._summary, version=version_tag(clock), term=term)

    # -- replicas --------------------------------------------------------------------------------

    def record_request(
        self, node: NodeId, stands_in_for: NodeId | None, *, is_hedge: bool = False
    ) -> None:
        """Record that a replica was sent the request."""
        note = self._replicas[node] = self._ask(node, stands_in_for)
        note.is_hedge = is_hedge or self._is_hedge

    def record_straggler(self, node: NodeId) -> None:
        """Record that the request has stopped waiting for a node."""
        self._trace.stragglers.add(node)

    def record_read_answer(self, node: NodeId, reply: bytes | Reply | DynamoError) -> None:
        """Record that a node replied to a read with this clock, or failed."""
        note = self._replicas[node]
        if isinstance(reply, bytes):
            note.set_clock(reply)
        else:
            note.set_failure(reply)
        self._end(note)

    def record_awaited_hints(self, node: NodeId, encoded: str) -> None:
        """Record the hints that a node waited for before it answered its latest request."""
        note = self._fetches.get(node, self._replicas[node])
        try:
            note.awaited_hints = decode_awaited_hints(encoded)
        except CodecError as invalid:
            log.error(
                "invalid request trace received", extra={"peer": node, "reason": str(invalid)}
            )

    def record_write_answer(self, node: NodeId, reply: Reply | DynamoError) -> None:
        """Record that a node stored the write or rejected it."""
        self._conclude(self._replicas[node], reply)

    def record_fetch_request(self, node: NodeId) -> None:
        """Record that a node that replied with only its clock was asked for the whole object."""
        self._fetches[node] = self._ask(node, self._replicas[node].stands_in_for)

    def record_fetch_answer(
        self, node: NodeId, clock: bytes | None, reply: Reply | DynamoError
    ) -> None:
        """Record that a node sent the whole object with this clock, or failed (`clock` is None)."""
        for note in (self._replicas[node], self._fetches[node]):
            if clock is None:
                note.set_failure(reply)
            else:
                note.set_clock(clock)
        if not clock:  # the node no longer counts towards the quorum
            self._summary = replace(self._summary, met_ms=None)
        self._end(self._fetches[node])

    def record_relay_request(self, primary: NodeId, relay: NodeId) -> None:
        """Record that a write was sent to `primary` through `relay`. The trace does not wait."""
        note = _TracedCall(primary, None, self._elapsed_s, via=relay, is_hedge=True)
        self._relays[primary, relay] = note

    def record_relay_answer(
        self, primary: NodeId, relay: NodeId, reply: Reply | DynamoError
    ) -> None:
        """Record a relay's reply. Call this before `record_write_answer` for the same reply."""
        note = self._relays[primary, relay]
        note.set_write_result(reply)
        note.took_s = self._elapsed_s
        if note.outcome is Outcome.STORED and self._replicas[primary].took_s is None:
            self._replicas[primary].via = relay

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
        return _TracedCall(node, stands_in_for, self._elapsed_s)

    def _conclude(self, note: _TracedCall, reply: Reply | DynamoError) -> None:
        note.set_write_result(reply)
        self._end(note)

    def _end(self, note: _TracedCall) -> None:
        note.took_s = self._elapsed_s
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
    """Build a reduced trace from the replies to a request that was not traced.

    `asked_s` contains the send times of the nodes that were not asked at `began_s`.
    """
    answers = []
    for node, stands_in_for in slots:
        note = _TracedCall(node, stands_in_for, asked_s.get(node, began_s) - began_s)
        if node in replies:
            reply, came_s = replies[node]
            note.took_s = came_s - began_s
            if isinstance(reply, bytes):
                note.set_clock(reply)
            else:
                note.set_write_result(reply)
        answers.append(note.answer())
    return QuorumTrace(coordinator=me, replicas=tuple(answers))


def _forward_outcome(error: DynamoError | None) -> tuple[ForwardOutcome, str]:
    if error is None:
        return ForwardOutcome.DONE, ""
    reason = str(error)[:REASON_CHARS_MAX]
    if isinstance(error, PeerLost):
        return ForwardOutcome.NO_ANSWER, reason
    if isinstance(error, PeerUnreachable):
        return ForwardOutcome.UNDELIVERED, reason
    return ForwardOutcome.FAILED, reason


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 3)
