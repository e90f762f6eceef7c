"""Identifies a retryable write, and each attempt to perform it."""

import zlib
from hashlib import blake2b
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import astuple

from dynamo.core.encoding.codec.heads import pack_head
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.retries.limits import ATTEMPTS_MAX
from dynamo.core.values import Keep, Value
from dynamo.core.versioning.conditions import Condition
from dynamo.errors import AttemptRejected

_ALIAS_PREFIX: Final = b"\xca\x9c"  # lets reports recognize cancellations in a clock


class Attempt(Struct, frozen=True, array_like=True, gc=False):
    """One attempt of a write.

    Attributes:
        key: the idempotency key, a version 7 UUID.
        number: starts at 1.
        fingerprint: a checksum of the request, which detects the reuse of a key.
    """

    key: Annotated[bytes, Meta(min_length=16, max_length=16)]
    number: Annotated[int, Meta(ge=1, le=ATTEMPTS_MAX)]
    fingerprint: Annotated[int, Meta(ge=0, lt=2**32)] = 0

    @property
    def time_ms(self) -> int:
        """When the client generated the idempotency key, in cluster time."""
        return int.from_bytes(self.key[:6])

    @property
    def alias(self) -> Dot:
        """The dot by which a later attempt cancels this one (`cancellations.py`)."""
        digest = blake2b(self.key, digest_size=ACTOR_BYTES - len(_ALIAS_PREFIX)).digest()
        return Dot(Actor(_ALIAS_PREFIX + digest), self.number)

    def require_within_window(self, now_ms: int, window_ms: int) -> None:
        """Raise `AttemptRejected` if the idempotency key is too far from the cluster time."""
        if (distance_ms := abs(self.time_ms - now_ms)) > window_ms:
            raise AttemptRejected(
                f"the time in the idempotency key is {distance_ms} ms from the cluster time, but"
                f" the limit is {window_ms} ms"
            )

    def with_fingerprint(
        self, value: Value, condition: Condition, ttl_s: float | None, keep: Keep | None = None
    ) -> "Attempt":
        """Add a checksum of the request. It omits timestamps, which differ between attempts."""
        entries = sorted(value.meta), sorted(value.links), sorted(value.indexes)
        kind = value.content_type, value.content_encoding, value.deleted
        described = pack_head((kind, entries, astuple(condition), ttl_s))
        if keep is not None:
            described += pack_head(astuple(keep))
        return Attempt(self.key, self.number, zlib.crc32(value.body, zlib.crc32(described)))


def looks_like_cancellation(entry: Dot) -> bool:
    """Whether a clock entry has the form of an alias. A node's actor can match by chance."""
    return entry.actor.startswith(_ALIAS_PREFIX) and entry.counter < ATTEMPTS_MAX


class RecordedAttempt(Attempt, frozen=True, gc=False):
    """An attempt in an ordinary bucket whose key still shows an earlier attempt of its write."""
