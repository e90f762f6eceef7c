"""The result of a read: siblings, their context, and the single value.

Concurrent writes leave siblings, and only the application can merge them (Dynamo 4.4). With several
siblings and no resolver, `Found.value` raises `Conflict`, so that no application overlooks them.
"""

import base64
import binascii
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Generic, cast

from dynamo.client.codecs import NO_CODEC, Codec, T, decode_with
from dynamo.client.errors import Conflict
from dynamo.core.values import Value
from dynamo.errors import BadRequest

Resolver = Callable[[Sequence[T]], T]
"""Merges two or more concurrent values, in no particular order.

It never gets tombstones: if a write and a delete are concurrent, the write wins. An application in
which deletes should win must use `Found.siblings` and no resolver.
"""


@dataclass(frozen=True, slots=True)
class Context:
    """A causal context: the versions that a read has seen. Pass it to the write based on it.

    Attributes:
        token: opaque bytes from the server.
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
                f"not a context (base64): {text[:80]!r}; copy the one that a read of the key gives"
            ) from error


@dataclass(frozen=True, slots=True, kw_only=True)
class Found(Generic[T]):
    """The result of a read. It is true if the key `exists`, whatever its value is.

    Attributes:
        siblings: all siblings as they are stored, tombstones included. Normally one; none if the
            key was never written or only a tombstone is left.
        context: covers exactly these siblings; None if the key was never written.
        etag: names this version, for `if_match`; None without a value, and in a bulk read.
        reached_primary: False if only stand-ins answered. They have only what was written while the
            primaries were unreachable, so a key that they do not have may exist.
        resolve: merges several values; without it, `value` raises `Conflict`.
        codec: decodes the siblings for `value` and `values`.
        ttls_s: each sibling's remaining TTL at the time of the read; None if it does not expire.
    """

    siblings: tuple[Value, ...]
    context: Context | None
    etag: str | None = field(default=None, compare=False)
    reached_primary: bool = True
    resolve: Resolver[T] | None = field(default=None, compare=False, repr=False)
    codec: Codec[T] = field(default=NO_CODEC, compare=False, repr=False)
    ttls_s: tuple[float | None, ...] = field(default=(), compare=False)

    def __bool__(self) -> bool:
        return self.exists

    @property
    def exists(self) -> bool:
        """False if the key was never written, was deleted or has expired."""
        return any(not sibling.deleted for sibling in self.siblings)

    @property
    def value(self) -> T | None:
        """The single or merged value; None if there is none.

        Raises:
            Conflict: there are several siblings and no resolver.
            BadRequest: the resolver did not return a `Value`.
            Undecodable: the codec cannot read a value.
        """
        if len(self.siblings) > 1 and self.resolve is None:
            raise Conflict(self.siblings)
        values = self.values
        if len(values) > 1 and self.resolve is not None:
            resolved = self.resolve(values)
            if self.codec is NO_CODEC and not isinstance(resolved, Value):
                kind = type(resolved).__name__
                raise BadRequest(f"a resolver must return a Value, got {kind}")
            return resolved
        return values[0] if values else None

    @property
    def values(self) -> tuple[T, ...]:
        """The siblings that are not tombstones, as the codec reads them."""
        return tuple(decode_with(each, self.codec) for each in self.siblings if not each.deleted)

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
        """The same result without the bucket's resolver and codec."""
        return cast("Found[Value]", replace(self, resolve=None, codec=NO_CODEC))
