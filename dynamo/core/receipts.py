"""Receipts: what each replica answered to one read or write, and their JSON form.

A met quorum only tells that enough replicas answered. A receipt lists every node that was asked,
the primary it stands in for, its answer, the version it holds and the time it took, and also the
read repairs and hints that followed (Dynamo 4.5, 4.6).

The JSON is one line of ASCII, because clients get it in a header. Nodes send it to each other when
one forwards a request to another, so the decoder accepts any text.
"""

import enum
import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import TypeVar, cast

import mmh3

from dynamo.core.ids import NodeId, is_node_id
from dynamo.errors import CodecError

RECEIPT_CHARS_MAX = 64 * 1024
"""Enough for the highest N with a reason for each replica; most receipts are below 1 KiB."""

UNABRIDGED_CHARS_MAX = 8000
"""A longer receipt loses its details, because many HTTP clients reject a header line of 8 KiB."""

REASON_CHARS_MAX = 120

_ANSWERS_MAX = 256  # per list in a receipt; no request asks this many nodes
_VERSION_CHARS_MAX = 16
_MS_MAX = 10**9

_T = TypeVar("_T")


class Outcome(enum.StrEnum):
    """The result of one request to one node."""

    FOUND = "found"
    MISSING = "missing"
    STORED = "stored"
    FAILED = "failed"
    """The node rejected the request, or did not receive it."""

    NO_ANSWER = "no answer"
    """The node did not reply in time. It may still have stored a write."""


class HintWaitOutcome(enum.StrEnum):
    """The result of a replica's wait for a hint."""

    DELIVERED = "delivered"
    NO_HINT = "no hint"
    """The holder no longer had a hint for the key."""

    GAVE_UP = "gave up"
    """The hint was late or could not be stored, so the replica's reply may be stale."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AwaitedHint:
    """A hint that a replica requested before it answered a read.

    Attributes:
        holder: The node that was asked to deliver the hint.
        outcome: The result of the wait.
        waited_ms: How long the replica waited for this holder.
    """

    holder: NodeId
    outcome: HintWaitOutcome
    waited_ms: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaAnswer:
    """One node's reply to the coordinator.

    Attributes:
        node: The node's ID.
        outcome: The result of the request to this node.
        stands_in_for: The primary for which this node is standing in, if any. In
            `QuorumTrace.hints`, it is the hint's target.
        version: For a read, a tag that identifies the version stored on the node.
        reason: Why the request failed, if it did.
        took_ms: The time until the node replied, or None if it has not replied yet.
        asked_ms: The time until the request was sent to the node.
        via: The node that relayed the write to this node and returned its reply, if any.
        is_hedge: Whether the request was sent because another request was slow.
        is_undelivered: Whether the request failed because it could not be sent to the node.
        awaited_hints: For a read, the hints that the node waited for before it replied.
    """

    node: NodeId
    outcome: Outcome
    stands_in_for: NodeId | None = None
    version: str = ""
    reason: str = ""
    took_ms: float | None = None
    asked_ms: float | None = None
    via: NodeId | None = None
    is_hedge: bool = False
    is_undelivered: bool = False
    awaited_hints: tuple[AwaitedHint, ...] = ()


class ForwardOutcome(enum.StrEnum):
    """The result of offering a request to a coordinator."""

    DONE = "done"
    FAILED = "failed"
    NO_ANSWER = "no answer"
    UNDELIVERED = "undelivered"
    BYPASSED = "bypassed"
    """The node did not reply to a probe in time, so the request was not sent to it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward:
    """One attempt to forward a request to a coordinator.

    Attributes:
        sender: The node that forwarded the request.
        node: The node that was asked to coordinate the request.
        outcome: The result of the attempt.
        reason: Why the attempt failed, if it did.
        asked_ms: The time from the start of the request until the attempt began.
        took_ms: The time from the start of the request until the attempt ended, if it has ended.
    """

    sender: NodeId
    node: NodeId
    outcome: ForwardOutcome
    reason: str = ""
    asked_ms: float = 0.0
    took_ms: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumTrace:
    """The trace of one read or write. Times are measured from its start on the coordinator.

    Attributes:
        coordinator: The node that coordinated the request.
        version: A tag that identifies the version that was read or written, or "" if there is none.
        met_ms: The time until the quorum was met, or None if it was not met. An untraced request
            returns then, or when the value that it reads arrives.
        took_ms: The time until the last node replied or the coordinator stopped waiting.
        replicas: The nodes that were contacted, in order.
        repairs: The stale primaries that received a read repair.
        hints: The hints that the coordinator stored itself because no stand-in was available.
        forwarded_by: The node that received the request, if it was not the coordinator.
        hop_ms: The round-trip time added by forwarding the request to the coordinator.
        term: The coordinator's Paxos term, if the write was linearizable. It increases whenever the
            coordinator changes.
        began_ms: The time from the start of the request until this read or write began. It excludes
            the time that a forwarded request spent in transit.
        needed: The number of replies that the quorum required (R or W).
        lost_ms: The time until the quorum became impossible or the request timed out, if it did.
        primaries: The key's primaries.
        skipped: The primaries that were not contacted, because they were unreachable or too slow.
        fetches: The requests for a value, to nodes that had replied with only a vector clock.
        relays: The attempts to reach a slow primary through another node.
    """

    coordinator: NodeId
    version: str = ""
    met_ms: float | None = None
    took_ms: float | None = None
    replicas: tuple[ReplicaAnswer, ...] = ()
    repairs: tuple[ReplicaAnswer, ...] = ()
    hints: tuple[ReplicaAnswer, ...] = ()
    forwarded_by: NodeId | None = None
    hop_ms: float | None = None
    term: int | None = None
    began_ms: float | None = None
    needed: int | None = None
    lost_ms: float | None = None
    primaries: tuple[NodeId, ...] = ()
    skipped: tuple[NodeId, ...] = ()
    fetches: tuple[ReplicaAnswer, ...] = ()
    relays: tuple[ReplicaAnswer, ...] = ()

    @property
    def acks(self) -> int:
        """The number of nodes that acknowledged a write, excluding the coordinator's own hints."""
        return sum(answer.outcome is Outcome.STORED for answer in self.replicas)


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """A request trace, which records how each replica handled one request.

    To receive traces, pass `on_receipt` to `Client.bucket`. A delete without a context includes
    both a read and a write.

    Attributes:
        read: The trace of the request's last read, if any.
        write: The trace of the request's write, if any.
        stragglers: The nodes that the request stopped waiting for, because other nodes replied
            sooner.
        forwards: The attempts to forward the request to a coordinator, up to the last eight.
        earlier_reads: The reads that preceded `read`, up to the last two.
        earlier_writes: The writes that preceded `write`, up to the last two.
        is_abridged: Whether the receipt was too long for a header, so that it may omit `forwards`,
            the earlier attempts, each phase's `primaries`, `skipped`, `fetches` and `relays`, and
            each replica's `awaited_hints`.
    """

    read: QuorumTrace | None = None
    write: QuorumTrace | None = None
    stragglers: tuple[NodeId, ...] = ()
    forwards: tuple[Forward, ...] = ()
    earlier_reads: tuple[QuorumTrace, ...] = ()
    earlier_writes: tuple[QuorumTrace, ...] = ()
    is_abridged: bool = False

    @property
    def is_empty(self) -> bool:
        """Whether neither a read nor a write was attempted."""
        return self.read is None and self.write is None


def version_tag(clock: bytes) -> str:
    """A 48-bit hash of an encoded clock, as hex; "" for the empty clock."""
    if not clock:
        return ""
    number: int = mmh3.hash64(clock, signed=False)[0]
    return f"{number >> 16:012x}"


# -- JSON ----------------------------------------------------------------------------------------


def encode_receipt(receipt: Receipt) -> str:
    """A receipt as one line of ASCII JSON, without empty fields, and abridged if it is long."""
    text = _encode(receipt)
    return text if len(text) <= UNABRIDGED_CHARS_MAX else _encode(_abridge(receipt))


def _abridge(receipt: Receipt) -> Receipt:
    read, write = (phase and _abridge_phase(phase) for phase in (receipt.read, receipt.write))
    return Receipt(read=read, write=write, stragglers=receipt.stragglers, is_abridged=True)


def _abridge_phase(phase: QuorumTrace) -> QuorumTrace:
    replicas = tuple(replace(answer, awaited_hints=()) for answer in phase.replicas)
    return replace(phase, replicas=replicas, primaries=(), skipped=(), fetches=(), relays=())


def _encode(receipt: Receipt) -> str:
    shown: dict[str, object] = {
        name: _trace_json(account)
        for name, account in (("read", receipt.read), ("write", receipt.write))
        if account is not None
    }
    lists = {
        "stragglers": receipt.stragglers,
        "forwards": list(map(_forward_json, receipt.forwards)),
        "earlier_reads": list(map(_trace_json, receipt.earlier_reads)),
        "earlier_writes": list(map(_trace_json, receipt.earlier_writes)),
    }
    shown |= {name: entries for name, entries in lists.items() if entries}
    if receipt.is_abridged:
        shown["abridged"] = True
    return json.dumps(shown, separators=(",", ":"))


def _trace_json(account: QuorumTrace) -> dict[str, object]:
    shown: dict[str, object] = {
        "coordinator": account.coordinator,
        "forwarded_by": account.forwarded_by,
        "hop_ms": account.hop_ms,
        "term": account.term,
        "version": account.version or None,
        "primaries": account.primaries or None,
        "skipped": account.skipped or None,
        "needed": account.needed,
        "began_ms": account.began_ms,
        "met_ms": account.met_ms,
        "lost_ms": account.lost_ms,
        "took_ms": account.took_ms,
        "replicas": [_answer_json(answer) for answer in account.replicas],
        "repairs": [_answer_json(answer) for answer in account.repairs] or None,
        "hints": [_answer_json(answer) for answer in account.hints] or None,
        "fetches": [_answer_json(answer) for answer in account.fetches] or None,
        "relays": [_answer_json(answer) for answer in account.relays] or None,
    }
    return {name: value for name, value in shown.items() if value is not None}


def _answer_json(answer: ReplicaAnswer) -> dict[str, object]:
    shown = {
        "node": answer.node,
        "stands_in_for": answer.stands_in_for,
        "answer": answer.outcome.value,
        "version": answer.version or None,
        "reason": answer.reason[:REASON_CHARS_MAX] or None,
        "asked_ms": answer.asked_ms,
        "ms": answer.took_ms,
        "via": answer.via,
        "hedge": answer.is_hedge or None,
        "undelivered": answer.is_undelivered or None,
        "awaited_hints": list(map(_awaited_hint_json, answer.awaited_hints)) or None,
    }
    return {name: value for name, value in shown.items() if value is not None}


def _awaited_hint_json(hint: AwaitedHint) -> dict[str, object]:
    return {"holder": hint.holder, "answer": hint.outcome.value, "waited_ms": hint.waited_ms}


def encode_awaited_hints(hints: Iterable[AwaitedHint]) -> str:
    """A replica's part of a receipt, which it sends to the coordinator."""
    shown = {"awaited_hints": list(map(_awaited_hint_json, hints))}
    return json.dumps(shown, separators=(",", ":"))


def decode_awaited_hints(text: str) -> tuple[AwaitedHint, ...]:
    """The inverse of `encode_awaited_hints`. Raises `CodecError` for any other text."""
    return _parse_list(_parse_document(text), "awaited_hints", _parse_awaited_hint)


def _forward_json(forward: Forward) -> dict[str, object]:
    shown = {
        "sender": forward.sender,
        "node": forward.node,
        "answer": forward.outcome.value,
        "reason": forward.reason[:REASON_CHARS_MAX] or None,
        "asked_ms": forward.asked_ms,
        "ms": forward.took_ms,
    }
    return {name: value for name, value in shown.items() if value is not None}


def decode_receipt(text: str) -> Receipt:
    """The inverse of `encode_receipt`; ignores unknown fields.

    Raises:
        CodecError: not a receipt.
    """
    document = _parse_document(text)
    read = document.get("read")
    write = document.get("write")
    return Receipt(
        read=None if read is None else _parse_trace(read),
        write=None if write is None else _parse_trace(write),
        stragglers=_parse_list(document, "stragglers", _parse_node),
        forwards=_parse_list(document, "forwards", _parse_forward),
        earlier_reads=_parse_list(document, "earlier_reads", _parse_trace),
        earlier_writes=_parse_list(document, "earlier_writes", _parse_trace),
        is_abridged=document.get("abridged") is True,
    )


def _parse_document(text: str) -> dict[str, object]:
    if len(text) > RECEIPT_CHARS_MAX:
        raise CodecError(
            f"receipt must be at most {RECEIPT_CHARS_MAX} characters long, got {len(text)}"
        )
    try:
        return _parse_fields(json.loads(text))
    except (ValueError, RecursionError) as error:
        raise CodecError(f"receipt is not valid JSON: {error!s:.80}") from error


def _parse_trace(json_value: object) -> QuorumTrace:
    fields = _parse_fields(json_value)
    return QuorumTrace(
        coordinator=_parse_node(fields.get("coordinator")),
        version=_parse_text(fields.get("version"), _VERSION_CHARS_MAX),
        met_ms=_parse_ms(fields.get("met_ms")),
        took_ms=_parse_ms(fields.get("took_ms")),
        replicas=_parse_list(fields, "replicas", _parse_answer),
        repairs=_parse_list(fields, "repairs", _parse_answer),
        hints=_parse_list(fields, "hints", _parse_answer),
        forwarded_by=_node_or_none(fields.get("forwarded_by")),
        hop_ms=_parse_ms(fields.get("hop_ms")),
        term=term if type(term := fields.get("term")) is int else None,
        began_ms=_parse_ms(fields.get("began_ms")),
        needed=needed if type(needed := fields.get("needed")) is int else None,
        lost_ms=_parse_ms(fields.get("lost_ms")),
        primaries=_parse_list(fields, "primaries", _parse_node),
        skipped=_parse_list(fields, "skipped", _parse_node),
        fetches=_parse_list(fields, "fetches", _parse_answer),
        relays=_parse_list(fields, "relays", _parse_answer),
    )


def _parse_list(
    fields: dict[str, object], name: str, parse: Callable[[object], _T]
) -> tuple[_T, ...]:
    if (entries := fields.get(name)) is None:
        return ()
    if not isinstance(entries, list) or len(entries) > _ANSWERS_MAX:
        raise CodecError(f"{name} in a receipt must be a list of at most {_ANSWERS_MAX} entries")
    return tuple(map(parse, cast("list[object]", entries)))


def _parse_answer(json_value: object) -> ReplicaAnswer:
    fields = _parse_fields(json_value)
    return ReplicaAnswer(
        node=_parse_node(fields.get("node")),
        outcome=_parse_outcome(fields.get("answer"), Outcome),
        stands_in_for=_node_or_none(fields.get("stands_in_for")),
        version=_parse_text(fields.get("version"), _VERSION_CHARS_MAX),
        reason=_parse_text(fields.get("reason"), REASON_CHARS_MAX),
        took_ms=_parse_ms(fields.get("ms")),
        asked_ms=_parse_ms(fields.get("asked_ms")),
        via=_node_or_none(fields.get("via")),
        is_hedge=fields.get("hedge") is True,
        is_undelivered=fields.get("undelivered") is True,
        awaited_hints=_parse_list(fields, "awaited_hints", _parse_awaited_hint),
    )


def _parse_awaited_hint(json_value: object) -> AwaitedHint:
    fields = _parse_fields(json_value)
    return AwaitedHint(
        holder=_parse_node(fields.get("holder")),
        outcome=_parse_outcome(fields.get("answer"), HintWaitOutcome),
        waited_ms=_parse_ms(fields.get("waited_ms")) or 0.0,
    )


def _parse_forward(json_value: object) -> Forward:
    fields = _parse_fields(json_value)
    return Forward(
        sender=_parse_node(fields.get("sender")),
        node=_parse_node(fields.get("node")),
        outcome=_parse_outcome(fields.get("answer"), ForwardOutcome),
        reason=_parse_text(fields.get("reason"), REASON_CHARS_MAX),
        asked_ms=_parse_ms(fields.get("asked_ms")) or 0.0,
        took_ms=_parse_ms(fields.get("ms")),
    )


def _parse_outcome(json_value: object, kind: Callable[[str], _T]) -> _T:
    try:
        return kind(_parse_text(json_value, REASON_CHARS_MAX))
    except ValueError as error:
        raise CodecError(f"invalid answer in receipt: {error}") from error


def _parse_fields(json_value: object) -> dict[str, object]:
    if not isinstance(json_value, dict):
        raise CodecError(f"expected an object in receipt, got {type(json_value).__name__}")
    return json_value


def _parse_node(json_value: object) -> NodeId:
    if not isinstance(json_value, str) or not is_node_id(json_value):
        raise CodecError(f"invalid node ID in receipt: {json_value!r:.80}")
    return NodeId(json_value)


def _node_or_none(json_value: object) -> NodeId | None:
    return None if json_value is None else _parse_node(json_value)


def _parse_text(json_value: object, chars_max: int) -> str:
    if json_value is None:
        return ""
    if not isinstance(json_value, str) or len(json_value) > chars_max:
        raise CodecError(
            f"expected a string of at most {chars_max} characters in receipt, got"
            f" {json_value!r:.80}"
        )
    return json_value


def _parse_ms(json_value: object) -> float | None:
    if json_value is None:
        return None
    if (
        isinstance(json_value, bool)
        or not isinstance(json_value, int | float)
        or not 0 <= json_value <= _MS_MAX
    ):
        raise CodecError(f"expected a time in milliseconds in receipt, got {json_value!r:.80}")
    return float(json_value)
