"""The ledger in which a key of a consistent bucket records the results of its recent writes.

The first half of an idempotency key is a *sequence number* that begins with a time, and the second
half is a *lane*. A client may reuse a lane once its write has ended, so the ledger keeps only the
latest write of each lane. The *horizon* is the highest sequence number of any dropped lane.

    ledger   horizon (8 bytes) | entries, sorted by sequence number
    entry    sequence number (8) | lane (8) | fingerprint (u32) | status (u8) | version (16)

A write that has taken effect is never applied again, because one of these always holds:

1. Its entry is in the ledger, which is stored with the value and passed on by every write.
2. Its lane has a higher sequence number.
3. Its lane was dropped, so the horizon is at least its sequence number.
4. The key was collected. That takes over two windows (`node/tombstones/collector.py`). The write
   was at most one window ahead of the cluster time, so it is now more than one window behind.
5. The bucket was flushed after the write began (`node/updates/late_attempts.py`).

A touch keeps the write time of its value, so it records its own time in a lane that no client uses.
A roll-back needs that time (`core/dumps/roll_back.py`).

A transaction that commits is recorded in each key that it writes. One whose conditions fail is
recorded in the first of those keys, with the set of failed entries in place of the version.

A ledger is searched and edited in its encoded form, so a hot key needs no work per entry.
"""

import struct
from bisect import bisect
from typing import Final, NamedTuple

from dynamo.core.encoding.codec import LOCK_START
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.limits import LANES_MAX
from dynamo.core.versioning.conditions import Mismatch
from dynamo.errors import AttemptRejected, CodecError, IdempotencyKeyReused

NO_VERSION: Final = Dot(Actor(bytes(ACTOR_BYTES)), 0)

_TIME_BYTES: Final = 6
_SEQUENCE_BYTES: Final = 8
_ENTRY: Final = struct.Struct(f">16sIB{ACTOR_BYTES}sQ")
_ENTRY_BYTES: Final = _ENTRY.size
_TOUCH_LANE: Final = b"\xfftouched"
_MISMATCHES: Final = {0: None} | {mismatch.value: mismatch for mismatch in Mismatch}


class RecordedResult(NamedTuple):
    """The result of a write, as in `ObjectResult`, and the version that it created, if any."""

    existed: bool
    mismatch: Mismatch | None = None
    version: Dot = NO_VERSION

    @classmethod
    def of_failed_transaction(cls, failed: bytes) -> "RecordedResult":
        """The result of a transaction, given the bitmap of its failed entries."""
        version = Dot(Actor(failed[:ACTOR_BYTES]), int.from_bytes(failed[ACTOR_BYTES:]))
        return cls(False, Mismatch.CONTEXT, version)

    @property
    def failed_entries(self) -> bytes:
        """The argument of `of_failed_transaction`, or b"" for any other result."""
        if self.mismatch is None or self.version == NO_VERSION:
            return b""
        return self.version.actor + self.version.counter.to_bytes(8)


def retry_window_ms(stragglers_s_max: float) -> int:
    """How far the time in an idempotency key may be from the cluster time."""
    return round(3000 * stragglers_s_max)


def find_result(
    ledger: bytes, attempt: Attempt, now_ms: int, window_ms: int
) -> RecordedResult | None:
    """The recorded result of a write, or None if the write has certainly not taken effect.

    Raises:
        AttemptRejected: the write may have been recorded and then forgotten.
        IdempotencyKeyReused: the key is recorded for a different request.
        CodecError: the entry is malformed.
    """
    key = attempt.key
    at = _offset_of_lane(ledger, key)
    if at and ledger.startswith(key, at):
        _, fingerprint, status, actor, counter = _ENTRY.unpack_from(ledger, at)
        if fingerprint != attempt.fingerprint:
            raise IdempotencyKeyReused(
                "this idempotency key was used for a different request; generate one for each write"
            )
        if status >> 1 not in _MISMATCHES:
            raise CodecError(f"invalid status in a ledger entry: {status}")
        return RecordedResult(bool(status & 1), _MISMATCHES[status >> 1], Dot(actor, counter))
    attempt.require_within_window(now_ms, window_ms)
    if key[:_SEQUENCE_BYTES] <= ledger[at : at + _SEQUENCE_BYTES]:
        raise AttemptRejected("the idempotency key is older than the writes that are remembered")
    return None


def with_result(ledger: bytes, attempt: Attempt, result: RecordedResult) -> bytes:
    """Record a write, in place of the previous write of its lane."""
    ledger = ledger or bytes(_SEQUENCE_BYTES)
    if at := _offset_of_lane(ledger, attempt.key):
        ledger = ledger[:at] + ledger[at + _ENTRY_BYTES :]
    status = (result.mismatch.value << 1 if result.mismatch else 0) | result.existed
    entry = _ENTRY.pack(attempt.key, attempt.fingerprint, status, *result.version)
    if entry > ledger[-_ENTRY_BYTES:]:
        return ledger + entry
    offsets = range(_SEQUENCE_BYTES, len(ledger), _ENTRY_BYTES)
    older = bisect(offsets, entry, key=lambda start: ledger[start : start + _ENTRY_BYTES])
    at = _SEQUENCE_BYTES + older * _ENTRY_BYTES
    return b"".join((ledger[:at], entry, ledger[at:]))


def with_touch_time(ledger: bytes, now_ms: int) -> bytes:
    """Record the time of a touch, in place of that of the previous one."""
    sequence = now_ms.to_bytes(_TIME_BYTES).ljust(_SEQUENCE_BYTES, b"\0")
    return with_result(ledger, Attempt(sequence + _TOUCH_LANE, 1), RecordedResult(existed=True))


def touched_until_ms(ledger: bytes) -> int:
    """A time after which the key was not touched. The horizon stands in for a dropped entry."""
    at = _offset_of_lane(ledger, bytes(_SEQUENCE_BYTES) + _TOUCH_LANE)
    return int.from_bytes(ledger[at : at + _TIME_BYTES])


def trim_ledger(ledger: bytes, oldest_ms: int) -> bytes:
    """Drop the lanes from before `oldest_ms`, and the oldest ones above `LANES_MAX`."""
    at = max(_SEQUENCE_BYTES, len(ledger) - LANES_MAX * _ENTRY_BYTES)
    while at < len(ledger) and int.from_bytes(ledger[at : at + _TIME_BYTES]) < oldest_ms:
        at += _ENTRY_BYTES
    if at == _SEQUENCE_BYTES:
        return ledger
    last_dropped = ledger[at - _ENTRY_BYTES : at]
    return max(ledger[:_SEQUENCE_BYTES], last_dropped[:_SEQUENCE_BYTES]) + ledger[at:]


def check_ledger(ledger: bytes) -> None:
    """Raise `CodecError` unless a ledger is empty, or consists of a horizon and whole entries."""
    lanes, rest = divmod(len(ledger), _ENTRY_BYTES)
    if ledger and (rest != _SEQUENCE_BYTES or lanes > LANES_MAX):
        raise CodecError(f"invalid ledger length: {len(ledger)} bytes")
    if ledger[:2] == LOCK_START:
        raise CodecError("invalid ledger: its horizon would be taken for a lock")


def _offset_of_lane(ledger: bytes, key: bytes) -> int:
    """The offset of the entry for a key's lane. Without one it is 0, the offset of the horizon."""
    lane = key[_SEQUENCE_BYTES:]
    at = 0
    while (at := ledger.find(lane, at + 1)) > 0:
        if at % _ENTRY_BYTES == 2 * _SEQUENCE_BYTES:
            return at - _SEQUENCE_BYTES
    return 0
