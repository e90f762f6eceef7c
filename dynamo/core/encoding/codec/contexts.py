"""Encodes and decodes the causal contexts that clients send back with their writes."""

import struct
import zlib
from itertools import starmap
from typing import Final

from dynamo.core.ids import ACTOR_BYTES, Actor
from dynamo.core.versioning.siblings import (
    WHOLE_CONTEXT_ACTORS_MAX,
    Context,
    ShortContext,
    Siblings,
)
from dynamo.errors import CodecError

CONTEXT_COUNTER_MAX = 2**48
"""The highest counter that a context may contain.

A process needs nine years to bring its actor to this limit at a million writes a second,
so no genuine context is refused. A client can make up a context, and a write with it mints a dot
above its counters. This limit keeps such dots far from overflowing 64 bits. A made-up context harms
only the key that is written with it: that key's contexts can exceed the limit, and are then
refused.
"""

CONTEXT_ACTORS_MAX = 4096
"""The most actors in a context.

Real contexts have fewer, because a large one lists only the actors of live values.
"""

KEY_HASH_BYTES: Final = 8
_WHOLE, _HEADS = b"\x01", b"\x02"  # a context's version byte: all actors, or only live ones
_BOUND_CONTEXT_VERSION = b"\x03"
_MISS_CONTEXT_VERSION = b"\x04"  # bound, and from a read that found only tombstones
_COUNTER_CONTEXT_VERSION = b"\x05"  # bound, and from a read that found counters
_CHECKSUM_BYTES = 4
_CONTEXT_ENTRY = struct.Struct(f">{ACTOR_BYTES}sQ")


class BoundContext(dict[Actor, int]):
    """A client's context that is valid only for the key with `key_hash` (`api/contexts.py`)."""

    __slots__ = ("key_hash", "unbound")

    def __init__(self, unbound: Context, key_hash: bytes) -> None:
        super().__init__(unbound)
        self.unbound = unbound
        self.key_hash = key_hash


class MissContext(BoundContext):
    """The context of a read that found its key deleted or expired. See `mark_as_miss`."""

    __slots__ = ()


class CounterContext(BoundContext):
    """The context of a read that found counters. See `mark_as_counter`."""

    __slots__ = ()


_BOUND_CLASSES: Final = {
    _BOUND_CONTEXT_VERSION: BoundContext,
    _MISS_CONTEXT_VERSION: MissContext,
    _COUNTER_CONTEXT_VERSION: CounterContext,
}


def is_context_of_miss(context: Context) -> bool:
    """Whether a client's context is known to come from a read that found no value."""
    return not context or isinstance(context, MissContext)


def mark_as_miss(bound: bytes) -> bytes:
    """Record in an encoded, bound context that its read found no value.

    In a bucket without siblings, a tombstone also beats the values that its context does not cover.
    The mark tells a delete that its client has seen no value, so that it stores no tombstone. It
    also tells a put that keeps attributes that its client has not read a value that has expired.
    """
    return _with_version(_MISS_CONTEXT_VERSION, bound)


def mark_as_counter(bound: bytes) -> bytes:
    """Record in an encoded, bound context that it covers a counter.

    Its bucket does not identify a Riak 1.4 counter, or a Redis key with increments. The mark tells
    a put or a delete what it would replace, even if no reachable replica has the key.
    """
    return _with_version(_COUNTER_CONTEXT_VERSION, bound)


def _with_version(version: bytes, bound: bytes) -> bytes:
    payload = version + bound[1:-_CHECKSUM_BYTES]
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def encode_context(context: Context) -> bytes:
    """A context as opaque bytes for a client, which returns them unchanged."""
    version = _HEADS if isinstance(context, ShortContext) else _WHOLE
    payload = version + b"".join(starmap(_CONTEXT_ENTRY.pack, sorted(context.items())))
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def bind_context_to_key(encoded: bytes, key_hash: bytes) -> bytes:
    """Make an encoded context valid for only one key, by adding that key's hash.

    If `key_hash` is empty, the context is returned unchanged.
    """
    if not key_hash:
        return encoded
    payload = _BOUND_CONTEXT_VERSION + key_hash + encoded[:-_CHECKSUM_BYTES]
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def encoded_context_of(state: Siblings, key_hash: bytes = b"") -> bytes:
    """The encoded context of a state, bound to its key if `key_hash` is given."""
    if len(state.entries) > WHOLE_CONTEXT_ACTORS_MAX:
        return bind_context_to_key(encode_context(state.context()), key_hash)
    payload = (key_hash and _BOUND_CONTEXT_VERSION + key_hash) + _WHOLE
    for actor, (counter, _) in sorted(state.entries.items()):
        payload += _CONTEXT_ENTRY.pack(actor, counter)
    return payload + zlib.crc32(payload).to_bytes(_CHECKSUM_BYTES)


def decode_context(data: bytes) -> dict[Actor, int]:
    """The inverse of `encode_context` and `bind_context_to_key`, for bytes from a client.

    The checksum detects accidents (truncated, from another store, differently encoded). It does not
    stop a client from making up a context.

    Raises:
        CodecError: not a context of this store, or above the limits.
    """
    payload = data[:-_CHECKSUM_BYTES]
    if not payload or zlib.crc32(payload) != int.from_bytes(data[-_CHECKSUM_BYTES:]):
        raise CodecError(f"not a valid context for this store ({len(data)} bytes)")
    key_hash = b""
    bound_class = _BOUND_CLASSES.get(payload[:1])
    if bound_class is not None and len(payload) > (start := 1 + KEY_HASH_BYTES):
        key_hash = payload[1:start]
        payload = payload[start:]
    version = payload[:1]
    if version not in (_WHOLE, _HEADS):
        raise CodecError(f"unknown context version {payload[0]}")
    count, rest = divmod(len(payload) - 1, _CONTEXT_ENTRY.size)
    if rest or count > CONTEXT_ACTORS_MAX:
        raise CodecError(
            f"context has an invalid length of {len(data)} bytes (the limit is {CONTEXT_ACTORS_MAX}"
            " actors)"
        )
    context: dict[Actor, int] = {}
    before = b""
    for actor, counter in _CONTEXT_ENTRY.iter_unpack(memoryview(payload)[1:]):
        if actor <= before:
            raise CodecError("context actors are not sorted")
        if not 0 < counter <= CONTEXT_COUNTER_MAX:
            raise CodecError(
                f"context counter {counter} is out of range (the maximum is {CONTEXT_COUNTER_MAX})"
            )
        context[Actor(actor)] = counter
        before = actor
    if version == _HEADS:
        context = ShortContext(context)
    return context if bound_class is None else bound_class(context, key_hash)
