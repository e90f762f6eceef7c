"""Reports of what one node holds: its hints, and its copy of a key."""

import enum
import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from dynamo.core.encoding.codec import decode_siblings, encode_context
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.ids import NodeId
from dynamo.core.reports.dots import ActorNames, ActorOwners, NamedDot
from dynamo.core.reports.fields import Amount, Digest, Whole
from dynamo.core.reports.slow_links import SlowLink


class EarlyDelivery(enum.StrEnum):
    """Whether a read has a holder's hints for one target delivered first, or else why not."""

    ACTIVE = enum.auto()
    UNREACHABLE = enum.auto()
    UNCONFIRMED = enum.auto()
    HANDOFF_DISABLED = enum.auto()
    DISABLED = enum.auto()
    DISABLED_ON_TARGET = enum.auto()


class StallCause(enum.StrEnum):
    """Why no hints are being delivered to a target that is reachable."""

    HANDOFF_DISABLED = enum.auto()
    REJECTED = enum.auto()
    NO_REPLY = enum.auto()
    PRIMARIES_UNREACHABLE = enum.auto()
    UNKNOWN = enum.auto()


class KeptHints(Struct, frozen=True, kw_only=True, rename={"target": "for", "size_bytes": "bytes"}):
    """A summary of the hints that a node stores for one target node.

    Attributes:
        hints: The number of hints.
        oldest_age_s: The age of the oldest hint, or null while that hint is being repaired.
        reachable: Whether the target is reachable from the node that stores the hints.
        removed: Whether the target was removed, in which case its hints are delivered to the new
            replicas.
        early_delivery: `active` if the target has confirmed that it requests a key's hints before
            it answers a read. Otherwise the hints can cause stale reads, and this is the reason:
            `unreachable`, `unconfirmed`, `handoff_disabled`, `disabled` or `disabled_on_target`.
        stalled_s: For how long attempts at delivery have made no progress. It is 0 unless that
            has lasted for 20 s and the target is reachable.
        stall_cause: Null unless delivery has stalled. Otherwise one of `handoff_disabled`,
            `rejected`, `no_reply`, `primaries_unreachable` or `unknown`.
        slow_link: The link to the target, if it is known to be slow.
    """

    target: NodeId
    hints: Whole
    size_bytes: Whole = 0
    oldest_age_s: Amount | None = None
    reachable: bool = False
    removed: bool = False
    early_delivery: str = EarlyDelivery.UNCONFIRMED.value
    stalled_s: Amount = 0
    stall_cause: str | None = None
    slow_link: SlowLink | None = None

    @property
    def is_stalled(self) -> bool:
        """Whether hints are pending, and their delivery is known to have stalled."""
        return self.hints > 0 and self.stall_cause is not None


class Hints(Struct, frozen=True, kw_only=True):
    """The hints stored on one node."""

    node: NodeId
    hints: Sequence[KeptHints]


class HandoffWaitResult(Struct, frozen=True, kw_only=True, rename={"targets": "for"}):
    """The result of waiting for hinted handoff. `for` counts the remaining hints by target.

    Attributes:
        waited_for: The number of hints that the node stored when the wait began.
        held: The number of those hints that have not been delivered yet.
    """

    node: NodeId
    waited_for: Whole
    held: Whole
    targets: Mapping[NodeId, Whole]


class HeldValue(Struct, frozen=True, kw_only=True, rename={"body": "body_base64"}):
    """One of a key's values, as stored on the responding node.

    Attributes:
        dot: The actor and counter of the write that created this value.
        named_dot: The same dot, with the node's name instead of the actor ID.
        deleted: Whether this is a tombstone.
        modified_at_ms: The time of the write, according to the coordinator's wall clock.
        expires_in_ms: The remaining TTL. It is 0 if the value has expired, and null if it never
            expires.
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
    """A copy of a key that is stored on behalf of another node."""

    target: NodeId


class LocalCopyReport(_Copy, frozen=True, kw_only=True):
    """The responding node's own copy of a key, and any hints that it stores for the key.

    Attributes:
        held: Whether the node has a copy.
        digest: A hash of the copy. Copies with equal digests are identical.
        clock: The copy's vector clock, which all of its values share.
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
