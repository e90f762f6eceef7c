"""Converts a request trace into the steps of a sequence diagram, which `sequence.js` draws.

Every step between nodes corresponds to an event in the trace. The steps are sorted by time, but
only durations are displayed, because each of those was measured on a single node's clock.
"""

import math
from collections.abc import Iterator, Sequence
from string import ascii_uppercase
from typing import Final, Literal

from msgspec import Struct

from dynamo.core.receipts import (
    AwaitedHint,
    Forward,
    ForwardOutcome,
    HintWaitOutcome,
    Outcome,
    QuorumTrace,
    Receipt,
    ReplicaAnswer,
)

CLIENT: Final = "client"

StepKind = Literal[
    "request", "hint", "hedge", "repair",  # messages that ask for something
    "reply", "error", "missing",  # their results
    "skipped", "met", "lost", "note",  # events that are not messages
]  # fmt: skip


class Step(Struct, frozen=True):
    """One row of the diagram.

    Attributes:
        kind: selects how the row is drawn.
        path: the lanes through which a message passes, from sender to recipient. For `skipped`,
            the nodes that were not contacted.
        label: the short text in the diagram.
        text: the full sentence for the diagram's text alternative.
        took: the round-trip time of a reply, or the time until the quorum was decided.
    """

    kind: StepKind
    path: Sequence[str]
    label: str
    text: str
    took: str = ""


class Diagram(Struct, frozen=True):
    """The steps of one request, and the roles that the nodes had in it."""

    steps: Sequence[Step]
    roles: dict[str, str]
    coordinators: Sequence[str]


_TimedStep = tuple[float, Step]


def build_diagram(
    action: str, node: str, receipt: Receipt | None, result: str, *, failed: bool
) -> Diagram:
    """The diagram of a request that a client sent to `node`, and that ended with `result`."""
    method = action.upper()
    first = Step("request", [CLIENT, node], method, f"The client sends a {method} to {node}.")
    if receipt is None:
        note = Step("note", [], f"No trace was returned. {result}", f"No trace. {result}")
        return Diagram([first, note], {}, [])
    reads = [read for read in (*receipt.earlier_reads, receipt.read) if read]
    writes = [write for write in (*receipt.earlier_writes, receipt.write) if write]
    versions = _name_versions(reads)
    timed = [step for forward in receipt.forwards for step in _forward_steps(forward)]
    for phases, is_write in ((reads, False), (writes, True)):
        for phase in phases:
            steps = _Phase(phase, versions, is_write=is_write).steps()
            timed += [((phase.began_ms or 0.0) + at_ms, step) for at_ms, step in steps]
    timed.sort(key=lambda entry: entry[0])
    if receipt.is_abridged:
        text = "The trace was too long, so some messages are not shown."
        timed.append((math.inf, Step("note", [], text, text)))
    text = f"{node} responds to the client: {result}"
    label = result.partition(" (")[0] if failed else result  # an arrow has no room for the remedy
    last = Step("error" if failed else "reply", [node, CLIENT], label.removesuffix("."), text)

    phases = [*reads, *writes]
    roles: dict[str, str] = {
        replica.node: "stand-in" for phase in phases for replica in phase.replicas
    }
    roles |= {primary: "primary" for phase in phases for primary in phase.primaries}
    coordinators = sorted({phase.coordinator for phase in phases if phase.needed})
    return Diagram([first, *(step for _, step in timed), last], roles, coordinators)


def _name_versions(reads: Sequence[QuorumTrace]) -> dict[str, str]:
    """A letter for each version that was read, which is easier to compare than its hash."""
    tags = dict.fromkeys(
        replica.version for read in reads for replica in read.replicas if replica.version
    )
    return dict(zip(tags, ascii_uppercase, strict=False))


def _forward_steps(forward: Forward) -> Iterator[_TimedStep]:
    sender = forward.sender
    node = forward.node
    label = "forward"
    text = f"{sender} forwards the request to {node}."
    if forward.outcome is ForwardOutcome.BYPASSED:
        label = "probe"
        text = f"{sender} checks whether {node} can coordinate the request."
    yield forward.asked_ms, Step("request", [sender, node], label, text)
    path = [node, sender]
    took = _duration(forward.asked_ms, forward.took_ms)
    match forward.outcome:
        case ForwardOutcome.DONE:
            step = Step("reply", path, "result", f"{node} returns the result to {sender}.", took)
        case ForwardOutcome.FAILED:
            text = f"{node} returns an error to {sender}: {forward.reason}."
            step = Step("error", path, "error", text, took)
        case ForwardOutcome.UNDELIVERED:
            step = _not_connected_step(sender, node)
        case ForwardOutcome.NO_ANSWER | ForwardOutcome.BYPASSED:
            step = _no_reply(sender, node, took)
    yield math.inf if forward.took_ms is None else forward.took_ms, step


def _not_connected_step(sender: str, node: str) -> Step:
    return Step("missing", [node, sender], "not connected", f"{sender} cannot connect to {node}.")


def _no_reply(sender: str, node: str, took: str = "") -> Step:
    source = "its own disk" if node == sender else node
    return Step(
        "missing", [node, sender], "no reply", f"{sender} has no reply from {source}.", took
    )


def _hint_wait_steps(call: ReplicaAnswer) -> Iterator[_TimedStep]:
    """A replica's requests for hints, and their results, between the read and its reply."""
    if not call.awaited_hints:
        return
    asked_ms = call.asked_ms or 0.0
    replied_ms = call.took_ms or asked_ms
    # The replica reports only durations, so its wait is centred in the round trip.
    longest_ms = max(hint.waited_ms for hint in call.awaited_hints)
    began_ms = asked_ms + max(replied_ms - asked_ms - longest_ms, 0.0) / 2
    for hint in call.awaited_hints:
        text = f"{call.node} delays its reply, and asks {hint.holder} for the key's hint."
        yield began_ms, Step("hint", [call.node, hint.holder], "request hint", text)
    for hint in call.awaited_hints:
        yield min(began_ms + hint.waited_ms, replied_ms), _hint_wait_result(call.node, hint)


def _hint_wait_result(replica: str, hint: AwaitedHint) -> Step:
    holder = hint.holder
    path = [holder, replica]
    took = _duration(0.0, hint.waited_ms)
    match hint.outcome:
        case HintWaitOutcome.DELIVERED:
            text = f"{holder} delivers the hint to {replica}, ahead of its other hints."
            return Step("hint", path, "hint delivered early", text, took)
        case HintWaitOutcome.NO_HINT:
            return Step("reply", path, "no hint", f"{holder} has no hint for {replica}.", took)
        case HintWaitOutcome.GAVE_UP:
            text = f"{replica} stops waiting for {holder}, so its reply may be stale."
            return Step("missing", path, "gave up on hint", text, took)


class _Phase:
    """Builds the steps of one read or write, with times measured from its start."""

    def __init__(self, trace: QuorumTrace, versions: dict[str, str], *, is_write: bool) -> None:
        self._trace = trace
        self._me = trace.coordinator
        self._versions = versions
        self._is_write = is_write

    def steps(self) -> Iterator[_TimedStep]:
        """Yield the steps. Of two simultaneous steps, the cause comes first."""
        trace = self._trace
        me = self._me
        if trace.skipped:
            action = "does not contact"
            why = "unreachable"
            if not self._is_write and any(replica.is_hedge for replica in trace.replicas):
                action = "repeats the read without"
                why = "unresponsive"
            text = f"{me} {action} {' and '.join(trace.skipped)}, which it considers {why}."
            yield 0.0, Step("skipped", trace.skipped, why, text)
        requests = [
            *((replica, self._replica_request(replica)) for replica in trace.replicas),
            *((relay, self._relay_request(relay)) for relay in trace.relays),
            *((fetch, self._fetch_request(fetch)) for fetch in trace.fetches),
        ]
        yield from ((request.asked_ms or 0.0, step) for request, step in requests)
        for call in (*trace.replicas, *trace.fetches):
            yield from _hint_wait_steps(call)
        yield from map(self._replica_reply, trace.replicas)
        yield from map(self._relay_reply, trace.relays)
        yield from (self._reply(fetch, "value") for fetch in trace.fetches)
        yield from self._verdict()
        for hint in trace.hints:
            text = f"{me} keeps a hint for {hint.stands_in_for}, to deliver the write later."
            label = f"keep hint for {hint.stands_in_for}"
            yield hint.asked_ms or 0.0, Step("hint", [me, me], label, text)
            yield self._reply(hint, "hint kept", kind="hint")
        for hint in trace.repairs:
            text = f"{me} sends the merged value to {hint.node}, whose replica is out of date."
            yield hint.asked_ms or 0.0, Step("repair", [me, hint.node], "read repair", text)
            yield self._reply(hint, "repaired")

    def _replica_request(self, call: ReplicaAnswer) -> Step:
        me = self._me
        node = call.node
        primary = call.stands_in_for
        operation = "write" if self._is_write else "read"
        kind: StepKind = "request"
        label = operation
        text = f"{me} sends the {operation} to {node}"
        if node == me:
            label = f"local {operation}"
            text = f"{me} performs the {operation} locally"
        if primary and self._is_write:
            kind = "hint"
            label = f"{operation}, hint for {primary}"
            text += f", as a hint for {primary}"
        elif primary:
            label = f"{label} for {primary}"
            text = f"{text}, in place of {primary}"
        if call.is_hedge:
            kind = "hedge"
            label = f"hedge: {label}"
            text = f"{text}, because a replica is slow"
        return Step(kind, [me, node], label, f"{text}.")

    def _replica_reply(self, call: ReplicaAnswer) -> _TimedStep:
        if call.via:  # the reply is drawn with the relay that delivered it
            text = f"{self._me} has no direct reply from {call.node} yet."
            step = Step("missing", [call.node, self._me], "no direct reply", text)
            return call.took_ms or 0.0, step
        if not call.version or self._is_write:
            return self._reply(call, "stored" if self._is_write else "not found")
        label = f"version {self._versions.get(call.version, call.version)}"
        if any(repair.node == call.node for repair in self._trace.repairs):
            label += ", stale"
        # A fetch that fails replaces the outcome of the node's first, successful reply.
        return self._success(call, [call.node, self._me], label)

    def _fetch_request(self, call: ReplicaAnswer) -> Step:
        text = f"{self._me} fetches the value from {call.node}, which sent only its vector clock."
        return Step("request", [self._me, call.node], "fetch value", text)

    def _relay_request(self, call: ReplicaAnswer) -> Step:
        me = self._me
        relay = call.via or ""
        node = call.node
        # Only an acknowledgement proves that the relay passed the write on.
        path = [me, relay, node] if call.outcome is Outcome.STORED else [me, relay]
        text = f"{me} asks {relay} to relay the write to {node}, which is slow to reply."
        return Step("hedge", path, f"relay to {node} via {relay}", text)

    def _relay_reply(self, call: ReplicaAnswer) -> _TimedStep:
        relay = call.via or ""
        if call.outcome is Outcome.STORED:
            return self._success(call, [call.node, relay, self._me], f"stored, via {relay}")
        return self._failure(call, relay)

    def _reply(self, call: ReplicaAnswer, label: str, kind: StepKind = "reply") -> _TimedStep:
        if call.outcome in (Outcome.FAILED, Outcome.NO_ANSWER):
            return self._failure(call, call.node)
        label = "not found" if call.outcome is Outcome.MISSING else label
        return self._success(call, [call.node, self._me], label, kind)

    def _success(
        self, call: ReplicaAnswer, path: Sequence[str], label: str, kind: StepKind = "reply"
    ) -> _TimedStep:
        subject = f"{call.node} replies to {self._me}"
        if call.node == self._me:
            subject = f"{self._me} completes its local operation"
        took = _duration(call.asked_ms, call.took_ms)
        return call.took_ms or 0.0, Step(kind, path, label, f"{subject}: {label}.", took)

    def _failure(self, call: ReplicaAnswer, node: str) -> _TimedStep:
        me = self._me
        took = _duration(call.asked_ms, call.took_ms)
        if call.is_undelivered:
            step = _not_connected_step(me, node)
        elif call.outcome is Outcome.NO_ANSWER:
            step = _no_reply(me, node, took)
        else:
            step = Step("error", [node, me], "error", f"{node} fails: {call.reason}.", took)
        return (self._trace.took_ms or 0.0) if call.took_ms is None else call.took_ms, step

    def _verdict(self) -> Iterator[_TimedStep]:
        trace = self._trace
        name = f"{'W' if self._is_write else 'R'}={trace.needed}"
        if trace.met_ms is not None:
            text = f"The quorum {name} is met."
            took = _duration(0.0, trace.met_ms)
            yield trace.met_ms, Step("met", [], f"Quorum met: {name}", text, took)
        elif trace.lost_ms is not None and trace.replicas:
            text = f"The quorum {name} is lost."
            took = _duration(0.0, trace.lost_ms)
            yield trace.lost_ms, Step("lost", [], f"Quorum lost: {name}", text, took)
        elif trace.lost_ms is not None:
            text = f"The quorum {name} is lost: too few replicas are available, so none is asked."
            yield trace.lost_ms, Step("lost", [], f"Quorum lost: too few replicas for {name}", text)


def _duration(from_ms: float | None, until_ms: float | None) -> str:
    if from_ms is None or until_ms is None:
        return ""
    took_ms = until_ms - from_ms
    return f"{took_ms:.1f} ms" if took_ms < 10 else f"{took_ms:.0f} ms"
