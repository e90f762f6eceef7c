"""Encodes and decodes siblings and their clocks."""

import struct
from collections.abc import Iterable, Set
from functools import reduce
from typing import Final

from dynamo.core.encoding.codec.lengths import U32_BYTES, length_at, pack_length
from dynamo.core.ids import ACTOR_BYTES, Actor
from dynamo.core.versioning.siblings import (
    EMPTY,
    Context,
    DottedVersionVector,
    Encoded,
    Entry,
    Siblings,
)
from dynamo.errors import CodecError

STATE_ENTRIES_MAX = 2**21
"""The most actors and values of a state together: twice the highest `siblings_max`."""

VIEWED_BYTES_MIN: Final = 2**20
"""A value of at least this size is decoded as a `memoryview`. Copying 40 MB would take 30 ms."""

COUNTER_MAX = 2**63  # in states from peers: half of the 64-bit range stays free for new dots

_BAD_ENTRY = "clock entry is out of order or out of range: actor {!r}, counter {}, {} live values"
_CLOCK_ENTRY = struct.Struct(f">{ACTOR_BYTES}sQI")

# Most states have one actor and one value. This struct unpacks all that precedes that value.
ONE_VALUE_HEADER = struct.Struct(f">I{ACTOR_BYTES}sQII")
ONE_VALUE_HEADER_BYTES = ONE_VALUE_HEADER.size
ENTRY_BYTES = _CLOCK_ENTRY.size
_entry_at = _CLOCK_ENTRY.unpack_from


def encode_siblings(state: Siblings) -> bytes:
    """A state as bytes; the same for equal states."""
    if not state.entries:
        return b""
    if len(state.entries) == 1:
        [(actor, (counter, live))] = state.entries.items()
        if len(live) == 1:
            return ONE_VALUE_HEADER.pack(ENTRY_BYTES, actor, counter, 1, len(live[0])) + live[0]
    clock: list[bytes] = []
    values: list[Encoded] = []
    for actor, (counter, live) in sorted(state.entries.items()):
        clock.append(_CLOCK_ENTRY.pack(actor, counter, len(live)))
        for value in live:
            values.append(pack_length(len(value)))
            values.append(value)
    return b"".join([pack_length(len(clock) * _CLOCK_ENTRY.size), *clock, *values])


def decode_siblings(encoded: bytes, as_views: bool = False) -> Siblings:
    """The inverse of `encode_siblings`. With `as_views`, even small values are not copied.

    Raises:
        CodecError: no state has these bytes.
    """
    if not encoded:
        return EMPTY
    value_bytes = len(encoded) - ONE_VALUE_HEADER_BYTES
    if value_bytes >= 0:
        clock_bytes, actor, counter, live, size = ONE_VALUE_HEADER.unpack_from(encoded)
        is_single = clock_bytes == ENTRY_BYTES and live == 1 and size == value_bytes
        if is_single and 0 < counter <= COUNTER_MAX:
            whole = encoded if size < VIEWED_BYTES_MIN and not as_views else memoryview(encoded)
            return Siblings({actor: (counter, (whole[ONE_VALUE_HEADER_BYTES:],))})
    if len(encoded) > STATE_ENTRIES_MAX and count_actors_and_values(encoded) > STATE_ENTRIES_MAX:
        raise CodecError(
            f"a key's state cannot contain more than {STATE_ENTRIES_MAX} actors and values"
        )
    clock = clock_of(encoded)
    at = U32_BYTES + len(clock)
    entries: dict[Actor, Entry] = {}
    before = b""
    try:
        for actor, counter, live in _CLOCK_ENTRY.iter_unpack(clock):
            if actor <= before or not live <= counter <= COUNTER_MAX or not counter:
                raise CodecError(_BAD_ENTRY.format(actor, counter, live))
            before = actor
            if not live:
                entries[actor] = (counter, ())
                continue
            values: list[Encoded] = []
            for _ in range(live):
                start = at + U32_BYTES
                at = start + length_at(encoded, at)[0]
                is_copied = at - start < VIEWED_BYTES_MIN and not as_views
                whole = encoded if is_copied else memoryview(encoded)
                values.append(whole[start:at])
            entries[actor] = (counter, tuple(values))
    except struct.error as error:
        raise CodecError(f"encoded siblings are truncated: {error}") from error
    if at != len(encoded):
        raise CodecError(
            f"encoded siblings have the wrong length: expected {at} bytes, got {len(encoded)}"
        )
    return Siblings(entries=entries)


def count_actors_and_values(encoded: bytes) -> int:
    """How many actors and values the encoded siblings declare. Raises as `clock_of`."""
    if has_one_sibling(encoded):
        return 2
    clock = clock_of(encoded)
    actors = len(clock) // ENTRY_BYTES
    if actors > STATE_ENTRIES_MAX:
        return actors
    entries = _CLOCK_ENTRY.iter_unpack(clock[: actors * ENTRY_BYTES])
    return actors + sum(live for _, _, live in entries)


def clock_of(encoded: bytes) -> bytes:
    """The encoded clock of encoded siblings; equal states have equal clocks.

    Raises:
        CodecError: too short to be encoded siblings.
    """
    if len(encoded) > U32_BYTES:
        end: int = U32_BYTES + length_at(encoded)[0]
        if U32_BYTES < end <= len(encoded):
            return encoded[U32_BYTES:end]
    elif not encoded:
        return b""
    raise CodecError(f"invalid encoded siblings: {encoded[:32]!r}")


def highest_counter(clocks: Iterable[bytes], actor: Actor) -> int:
    """The highest counter of an actor in some valid encoded clocks; 0 if none has the actor."""
    entries = _CLOCK_ENTRY.iter_unpack(b"".join(clocks))
    return max([counter for writer, counter, _ in entries if writer == actor], default=0)


def decode_clock(clock: bytes) -> DottedVersionVector:
    """Decode a clock returned by `clock_of`.

    Raises:
        CodecError: no clock has these bytes.
    """
    entries: dict[Actor, tuple[int, int]] = {}
    before = b""
    try:
        for actor, counter, live in _CLOCK_ENTRY.iter_unpack(clock):
            if actor <= before or not live <= counter <= COUNTER_MAX or not counter:
                raise CodecError(_BAD_ENTRY.format(actor, counter, live))
            before = actor
            entries[actor] = (counter, counter - live)
    except struct.error as error:
        raise CodecError(f"invalid clock length: {len(clock)} bytes") from error
    return DottedVersionVector(entries=entries)


def context_of_clocks(clocks: Set[bytes]) -> Context:
    """The causal context of the merged states that have these clocks. Raises as `decode_clock`."""
    if len(clocks) == 1:
        [clock] = clocks
        if len(clock) == ENTRY_BYTES:  # nearly always, all replicas know the same single actor
            actor, counter, _ = _entry_at(clock)
            if 0 < counter <= COUNTER_MAX:
                return {actor: counter}
    return reduce(DottedVersionVector.merge, map(decode_clock, sorted(clocks) or [b""])).context()


def supersedes(newer: bytes, held: bytes) -> bool:
    """Whether the encoded state `newer` is valid and strictly newer than the valid state `held`.

    If so, `newer` equals the merge of both. This is a fast path that copies nothing, and it also
    returns False if the two states have different actors, or `newer` has values of several actors.
    """
    try:
        end: int = U32_BYTES + length_at(held)[0]
        if newer[:U32_BYTES] != held[:U32_BYTES] or newer[:end] == held[:end]:
            return False
        clock_end = end
        for at in range(U32_BYTES, clock_end, ENTRY_BYTES):
            actor, counter, live = _entry_at(newer, at)
            known, seen, was_live = _entry_at(held, at)
            if actor != known or not seen <= counter <= COUNTER_MAX:
                return False
            if counter - live < seen - was_live or (live and end > clock_end):
                return False
            for _ in range(live):
                end += U32_BYTES + length_at(newer, end)[0]
    except struct.error:
        return False
    return end == len(newer)


def has_one_sibling(encoded: bytes) -> bool:
    """Whether encoded siblings have one actor and one value, as most have."""
    if len(encoded) < ONE_VALUE_HEADER_BYTES:
        return False
    clock_bytes, _, counter, live, size = ONE_VALUE_HEADER.unpack_from(encoded)
    is_whole: bool = clock_bytes == ENTRY_BYTES and size == len(encoded) - ONE_VALUE_HEADER_BYTES
    return is_whole and 1 == live <= counter <= COUNTER_MAX


def split_single_value(encoded: bytes) -> tuple[bytes, bytes]:
    """Split an encoded state of one value into (the state with that value removed, the value)."""
    return encoded[:ENTRY_BYTES] + pack_length(0), encoded[ONE_VALUE_HEADER_BYTES:]


def with_value_of_new_actor(seen: bytes, actor: Actor, value: bytes) -> bytes:
    """Return the encoded state `seen`, with `value` added as the first write of a new `actor`.

    `seen` is a state of one actor and no value, as `split_single_value` returns it.
    """
    clock = sorted((seen[U32_BYTES:], _CLOCK_ENTRY.pack(actor, 1, 1)))
    return b"".join((pack_length(2 * ENTRY_BYTES), *clock, pack_length(len(value)), value))
