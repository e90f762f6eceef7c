"""The result of a read: siblings, their context, and the single value.

Concurrent writes leave siblings, and only the application can merge them (Dynamo 4.4). If they
differ and there is no resolver, `Found.value` raises `Conflict`, so that they are not overlooked.
"""

import base64
import binascii
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Generic, cast

from dynamo.client.codecs import NO_CODEC, Codec, T
from dynamo.client.errors import Conflict
from dynamo.client.origins import CarriesOrigin, decode_for_read
from dynamo.client.paths import Name
from dynamo.core.values import Value
from dynamo.errors import BadRequest, CodecError

Resolver = Callable[[Sequence[T]], T]
"""A function that merges two or more concurrent values, which it receives in no particular order.

It never receives tombstones, so a write wins against a concurrent delete. If deletes should win,
use `Found.siblings` instead of a resolver.
"""


class UnknownETag(str):
    """Stands for the ETag of a value whose response had none. `if_match` rejects it.

    An ordinary empty ETag would mean that the key must not exist.
    """

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Context(CarriesOrigin):
    """The versions that a read has seen. Pass it to a write to replace those versions.

    Attributes:
        token: Opaque bytes from the server.
    """

    token: bytes

    def __str__(self) -> str:
        return base64.b64encode(self.token).decode("ascii")

    @classmethod
    def parse(cls, text: str) -> "Context":
        """Parse the base64 text that `str(context)` returns.

        Raises:
            BadRequest: `text` is not base64.
        """
        try:
            return cls(base64.b64decode(text, validate=True))
        except (binascii.Error, ValueError) as error:
            raise BadRequest(
                f"not a valid base64 context: {text[:80]!r}; use the context returned by a read of"
                " the key"
            ) from error


@dataclass(frozen=True, slots=True, kw_only=True)
class Found(Generic[T]):
    """The result of a read. It is truthy if the key exists, regardless of its value.

    `value` and `values` are decoded on first use, and then return the same objects. You can modify
    `value`, and write it back with `put`.

    Attributes:
        siblings: The stored siblings, including tombstones. There is normally one, and none if the
            key was never written or only a tombstone remains.
        context: The causal context of these siblings. A missing key has one too, with which a
            delete removes nothing, so use `exists` to test for a value.
        etag: The version to pass as `if_match`. For a missing key it is empty, and requires that
            the key is still missing.
        reached_primary: False if only stand-ins responded. They store only what was written while
            the primaries were unreachable, so the value may be outdated. A read reports such a key
            as missing only with `allow_partial`.
        resolve: The function that merges siblings for `value`.
        codec: The codec that decodes siblings for `value` and `values`.
        ttls_s: Each sibling's remaining TTL at the time of the read, or None if it does not expire.
        key: The key that was read.
        accepts_equal_siblings: Whether `value` returns siblings that are equal without a resolver.
            False for siblings in a bucket with the default conflict policy, where they come from
            concurrent writes, such as two increments.
    """

    siblings: tuple[Value, ...]
    context: Context | None
    etag: str | None = field(default=None, compare=False)
    reached_primary: bool = True
    resolve: Resolver[T] | None = field(default=None, compare=False, repr=False)
    codec: Codec[T] = field(default=NO_CODEC, compare=False, repr=False)
    ttls_s: tuple[float | None, ...] = field(default=(), compare=False)
    key: Name | None = field(default=None, compare=False, repr=False)
    accepts_equal_siblings: bool = field(default=True, compare=False, repr=False)
    _decoded: dict[str, Any] = field(default_factory=dict, init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        if self.etag is None:
            object.__setattr__(self, "etag", UnknownETag() if self.exists else "")

    def __bool__(self) -> bool:
        return self.exists

    @property
    def exists(self) -> bool:
        """False if the key was never written, was deleted or has expired."""
        return any(not sibling.deleted for sibling in self.siblings)

    @property
    def value(self) -> T | None:
        """The decoded value, after merging any siblings, or None if the key does not exist.

        Raises:
            Conflict: The key has siblings, and the bucket has no resolver. With `allow_mult`, only
                siblings that differ in body or metadata count.
            BadRequest: The bucket has no codec, and the resolver did not return a `Value`.
            Undecodable: The codec cannot decode a sibling.
        """
        if self.resolve is None and has_conflict(self):
            raise Conflict(self.siblings)
        if self.resolve is None or len(self._live_siblings()) < 2:
            return next(iter(self.values), None)
        if "merged" not in self._decoded:
            # The resolver gets its own objects, since it may merge the others into one of them.
            [resolved] = self._decode_siblings(self.resolve)
            self._decoded.setdefault("merged", resolved)  # another thread may have been faster
        return cast("T", self._decoded["merged"])

    @property
    def values(self) -> tuple[T, ...]:
        """The decoded siblings, excluding tombstones."""
        if "siblings" not in self._decoded:
            self._decoded.setdefault("siblings", self._decode_siblings(None))
        return cast("tuple[T, ...]", self._decoded["siblings"])

    def _live_siblings(self) -> list[Value]:
        return [sibling for sibling in self.siblings if not sibling.deleted]

    def _decode_siblings(self, resolve: Resolver[T] | None) -> tuple[T, ...]:
        return decode_for_read(self._live_siblings(), self.codec, self.key, resolve, self.context)

    @property
    def ttl_s(self) -> float | None:
        """The longest remaining TTL among the siblings, in seconds.

        None if a sibling never expires, or the key has no value.
        """
        left_s = [
            math.inf if ttl_s is None else ttl_s
            for sibling, ttl_s in zip(self.siblings, self.ttls_s, strict=False)
            if not sibling.deleted
        ]
        longest_s = max(left_s, default=math.inf)
        return None if longest_s == math.inf else longest_s

    def as_stored(self) -> "Found[Value]":
        """Return the same result without the bucket's resolver and codec."""
        return cast("Found[Value]", replace(self, resolve=None, codec=NO_CODEC))


def has_conflict(found: Found[T]) -> bool:
    """Whether a result has siblings of which none can stand for the others."""
    if len(found.siblings) < 2 or not found.exists:
        return False
    return not found.accepts_equal_siblings or _siblings_differ(found.siblings)


def covers_no_write(context: Context | None) -> bool:
    """Whether a context comes from a read that found neither a value nor a tombstone."""
    # The codec takes long to import, and most programs never need it.
    from dynamo.core.encoding.codec import decode_context

    try:
        return context is None or not decode_context(context.token)
    except CodecError:
        return False


def is_from_miss(context: Context) -> bool:
    """Whether a context shows that its read found no value, so that a delete removes nothing."""
    from dynamo.core.encoding.codec import decode_context, is_context_of_miss

    try:
        return is_context_of_miss(decode_context(context.token))
    except CodecError:
        return False


def _siblings_differ(siblings: Sequence[Value]) -> bool:
    """Whether siblings differ in anything but their times and the order of their metadata."""
    first, *others = (
        replace(
            sibling,
            meta=tuple(sorted(sibling.meta)),
            indexes=tuple(sorted(sibling.indexes)),
            modified_at_ms=0,
            expires_at_ms=None,
        )
        for sibling in siblings
    )
    return any(other != first for other in others)
