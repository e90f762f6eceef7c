"""Reports of what one node holds: its hints, and its copy of a key."""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from dynamo.core.encoding.codec import decode_siblings, encode_context
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.ids import NodeId
from dynamo.core.reports.dots import ActorNames, ActorOwners, NamedDot
from dynamo.core.reports.fields import Amount, Digest, Whole


class KeptHints(Struct, frozen=True, kw_only=True, rename={"target": "for", "size_bytes": "bytes"}):
    """The hints that a node keeps for another.

    Attributes:
        hints: the number of hints.
        oldest_age_s: the age of the oldest hint; null while that hint is being repaired.
        reachable: whether the node that keeps the hints can reach their target.
        removed: the target node was removed, so its hints go to the new replicas.
    """

    target: NodeId
    hints: Whole
    size_bytes: Whole = 0
    oldest_age_s: Amount | None = None
    reachable: bool = False
    removed: bool = False


class Hints(Struct, frozen=True, kw_only=True):
    """The hints of one node."""

    node: NodeId
    hints: Sequence[KeptHints]


class HandoffWaitResult(Struct, frozen=True, kw_only=True, rename={"targets": "for"}):
    """The result of waiting for hinted handoff; `for` counts the remaining hints by target.

    Attributes:
        waited_for: the number of hints that the node held when the wait began.
        held: those of them that are still held.
    """

    node: NodeId
    waited_for: Whole
    held: Whole
    targets: Mapping[NodeId, Whole]


class HeldValue(Struct, frozen=True, kw_only=True, rename={"body": "body_base64"}):
    """A value of a key.

    Attributes:
        dot: the write that made it: actor and counter.
        named_dot: the same dot, with its node's name in place of the actor.
        deleted: whether this is a tombstone.
        modified_at_ms: when the value was written, by its coordinator's wall clock.
        expires_in_ms: the time left; 0 if it has expired, null if it never does.
    """

    dot: str
    named_dot: NamedDot | None = None
    deleted: bool
    content_type: str
    body: bytes
    modified_at_ms: int
    expires_in_ms: Whole | None = None


class _Copy(Struct, frozen=True, kw_only=True):
    held: bool = False
    digest: Digest | None = None
    context: bytes | None = None
    clock: Sequence[NamedDot] = ()
    values: Sequence[HeldValue] = ()


class HeldHint(_Copy, frozen=True, kw_only=True, rename={"target": "for"}):
    """A copy that is kept for another node."""

    target: NodeId


class LocalCopyReport(_Copy, frozen=True, kw_only=True):
    """The asked node's own copy of a key, and its hints for it.

    Attributes:
        held: whether it has a copy.
        digest: a hash of the copy; equal digests mean equal copies.
        clock: the vector clock of the copy, which all its values share.
    """

    hints: Sequence[HeldHint]


def report_local_copy(
    own: bytes | None, hints: Mapping[NodeId, bytes], now_ms: int, origins: ActorOwners
) -> LocalCopyReport:
    """Report a node's own copy of a key and its hints for the key, at the cluster time `now_ms`."""
    states = map(decode_siblings, [own or b"", *hints.values()])
    names = ActorNames({actor for state in states for actor in state.entries}, origins)
    kept = [
        HeldHint(target=target, **_copy_fields(state, now_ms, names))
        for target, state in hints.items()
    ]
    return LocalCopyReport(hints=kept, **({} if own is None else _copy_fields(own, now_ms, names)))


def _copy_fields(encoded: bytes, now_ms: int, names: ActorNames) -> dict[str, Any]:
    state = decode_siblings(encoded)
    return {
        "held": True,
        "digest": hashlib.blake2b(encoded, digest_size=16).hexdigest(),
        "context": encode_context(state.context()),
        "clock": names.name_clock(state.version_vector()),
        "values": [
            HeldValue(
                dot=f"{dot.actor.hex()}:{dot.counter}",
                named_dot=names.name_dot(dot),
                deleted=value.deleted,
                content_type=value.content_type,
                body=value.body,
                modified_at_ms=value.modified_at_ms,
                expires_in_ms=value.left_ms(now_ms),
            )
            for dot, value in values_with_expiry(state)
        ],
    }
