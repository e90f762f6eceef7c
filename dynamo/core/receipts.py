"""Receipts: what each replica answered to one read or write, and their JSON form.

A met quorum only tells that enough replicas answered. A receipt lists every node that was asked,
the primary it stands in for, its answer, the version it holds and the time it took, and also the
read repairs and hints that followed (Dynamo 4.5, 4.6).

The JSON is one line of ASCII, because clients get it in a header. Nodes send it to each other when
one forwards a request to another, so the decoder accepts any text.
"""

import enum
import json
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Annotated, TypeVar

import mmh3
import msgspec
from msgspec import Meta

from dynamo.core.ids import NodeId
from dynamo.errors import CodecError

RECEIPT_CHARS_MAX = 64 * 1024
"""Enough for the highest N with a reason for each replica; most receipts are below 1 KiB."""

UNABRIDGED_CHARS_MAX = 8000
"""A longer receipt loses its details, because many HTTP clients reject a header line of 8 KiB."""

REASON_CHARS_MAX = 120

_T = TypeVar("_T")

# The constraints that the decoder checks.
_Node = Annotated[NodeId, Meta(pattern=r"\A[a-z0-9][a-z0-9._-]{0,63}\Z")]  # as in `is_node_id`
_Version = Annotated[str, Meta(max_length=16)]
_Reason = Annotated[str, Meta(max_length=REASON_CHARS_MAX)]
_Ms = Annotated[float, Meta(ge=0, le=10**9)]
_BOUNDED = Meta(max_length=256)  # per list; no request asks this many nodes

_FIELD_BY_JSON_NAME = {
    "answer": "outcome",
    "ms": "took_ms",
    "hedge": "is_hedge",
    "undelivered": "is_undelivered",
    "abridged": "is_abridged",
}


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

    holder: _Node
    outcome: HintWaitOutcome
    waited_ms: _Ms = 0.0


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

    node: _Node
    outcome: Outcome
    stands_in_for: _Node | None = None
    version: _Version = ""
    reason: _Reason = ""
    took_ms: _Ms | None = None
    asked_ms: _Ms | None = None
    via: _Node | None = None
    is_hedge: bool = False
    is_undelivered: bool = False
    awaited_hints: Annotated[tuple[AwaitedHint, ...], _BOUNDED] = ()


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

    sender: _Node
    node: _Node
    outcome: ForwardOutcome
    reason: _Reason = ""
    asked_ms: _Ms = 0.0
    took_ms: _Ms | None = None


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

    coordinator: _Node
    version: _Version = ""
    met_ms: _Ms | None = None
    took_ms: _Ms | None = None
    replicas: Annotated[tuple[ReplicaAnswer, ...], _BOUNDED] = ()
    repairs: Annotated[tuple[ReplicaAnswer, ...], _BOUNDED] = ()
    hints: Annotated[tuple[ReplicaAnswer, ...], _BOUNDED] = ()
    forwarded_by: _Node | None = None
    hop_ms: _Ms | None = None
    term: int | None = None
    began_ms: _Ms | None = None
    needed: int | None = None
    lost_ms: _Ms | None = None
    primaries: Annotated[tuple[_Node, ...], _BOUNDED] = ()
    skipped: Annotated[tuple[_Node, ...], _BOUNDED] = ()
    fetches: Annotated[tuple[ReplicaAnswer, ...], _BOUNDED] = ()
    relays: Annotated[tuple[ReplicaAnswer, ...], _BOUNDED] = ()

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
    stragglers: Annotated[tuple[_Node, ...], _BOUNDED] = ()
    forwards: Annotated[tuple[Forward, ...], _BOUNDED] = ()
    earlier_reads: Annotated[tuple[QuorumTrace, ...], _BOUNDED] = ()
    earlier_writes: Annotated[tuple[QuorumTrace, ...], _BOUNDED] = ()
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


@dataclass(frozen=True, slots=True)
class _ReplicaPart:
    awaited_hints: Annotated[tuple[AwaitedHint, ...], _BOUNDED] = ()


def encode_awaited_hints(hints: Iterable[AwaitedHint]) -> str:
    """A replica's part of a receipt, which it sends to the coordinator."""
    shown = {"awaited_hints": list(map(_awaited_hint_json, hints))}
    return json.dumps(shown, separators=(",", ":"))


def decode_awaited_hints(text: str) -> tuple[AwaitedHint, ...]:
    """The inverse of `encode_awaited_hints`. Raises `CodecError` for any other text."""
    return _decode(text, _ReplicaPart).awaited_hints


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
    return _decode(text, Receipt)


def _decode(text: str, shape: type[_T]) -> _T:
    if len(text) > RECEIPT_CHARS_MAX:
        raise CodecError(
            f"receipt must be at most {RECEIPT_CHARS_MAX} characters long, got {len(text)}"
        )
    try:
        return msgspec.convert(json.loads(text, object_hook=_with_field_names), shape)
    except (ValueError, msgspec.ValidationError, RecursionError) as error:
        raise CodecError(f"invalid receipt: {error!s:.160}") from error


def _with_field_names(fields: dict[str, object]) -> dict[str, object]:
    """Rename the fields of a JSON object, which msgspec cannot do for a dataclass."""
    return {_FIELD_BY_JSON_NAME.get(name, name): value for name, value in fields.items()}
