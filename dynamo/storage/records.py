"""The on-disk format of keys and states: storage keys and checksummed records.

    storage key  prefix | encoded key                                    up to 510 bytes
                 its first 495 bytes | BLAKE2b-128 of the encoded key    if longer: 511 bytes
    record       checksum (8 bytes) | body
    body         payload                                                 storage key up to 510 bytes
                 u16 length of the encoded key | encoded key | payload   storage key of 511 bytes
                 the payload in a short form (`short_forms.py`)          from format 10

An LMDB key has at most 511 bytes and a client's key up to 8 KiB, so the storage keys of long keys
are cut and end in a digest. They are longer than all others, so the two kinds cannot collide. The
disk is ordered by storage keys: long keys that begin with the same 495 bytes are in the order of
their digests.

The checksum is half of MurmurHash3-128 over the body, seeded by the storage key, so that a record
at the wrong storage key fails it as well. It takes half the time of zlib's CRC-32 (0.28 us against
0.5 us for 1 KiB) and misses a random error once in 2^64 instead of once in 2^32. CRC-32 is certain
to find short bursts of errors, but errors below a file system damage whole sectors or pages.
A record in a short form uses the other half of the hash as its checksum. So it needs no flag, and
no reader can mistake it for a full record.
"""

import hashlib
from io import BytesIO
from zlib import crc32

from mmh3 import hash_bytes

from dynamo.errors import Corrupted
from dynamo.storage.engine import KEY_BYTES_MAX
from dynamo.storage.hashing import hash_pieces
from dynamo.storage.short_forms import FORMS

PARTITION_BYTES = 2
"""The size of the partition number in a storage key. It is big-endian, so keys sort by it.
"""

SHORTENED_BYTES_MIN = 300
"""The smallest state that is stored in a compact encoding (`short_forms.py`).

If a smaller state were shortened, its tombstone would need more space than its deletion frees.
"""

_DIGEST_BYTES = 16
CUT_BYTES = KEY_BYTES_MAX - _DIGEST_BYTES
"""How many bytes of prefix and key a truncated storage key keeps."""

_CHECKSUM_BYTES = 8
_LENGTH_BYTES = 2
_STEP_BYTES = 2**18


def partition_prefix(partition: int) -> bytes:
    """What the storage keys of a partition begin with."""
    return partition.to_bytes(PARTITION_BYTES, "big")


def storage_key_of(prefix: bytes, key: bytes) -> bytes:
    """The storage key of the record of an encoded key, in the range that begins with `prefix`."""
    storage_key = prefix + key
    if len(storage_key) < KEY_BYTES_MAX:
        return storage_key
    digest = hashlib.blake2b(key, digest_size=_DIGEST_BYTES).digest()
    return storage_key[:CUT_BYTES] + digest


def prefix_range_end(prefix: bytes) -> bytes | None:
    """The end of the range of storage keys that begin with `prefix`; None: the end of the table."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def next_storage_key(storage_key: bytes) -> bytes:
    """The smallest storage key that is greater than this one."""
    return (
        storage_key + b"\0"
        if len(storage_key) < KEY_BYTES_MAX
        else prefix_range_end(storage_key) or storage_key
    )


def seal(storage_key: bytes, key: bytes, payload: bytes, shorten: bool = False) -> bytes:
    """Build the record of `key`: its payload with a checksum that is bound to `storage_key`.

    With `shorten`, the payload is stored in a compact encoding if one of
    `short_forms.py` matches it.
    """
    if len(storage_key) == KEY_BYTES_MAX:
        payload = len(key).to_bytes(_LENGTH_BYTES, "big") + key + payload
    elif shorten and len(payload) >= SHORTENED_BYTES_MIN:
        for form in FORMS:
            if found := form.match_state(payload):
                short = form.tag + b"".join(found.groups())
                return hash_bytes(short, crc32(storage_key))[_CHECKSUM_BYTES:] + short
    return hash_bytes(payload, crc32(storage_key))[:_CHECKSUM_BYTES] + payload


def unseal(storage_key: bytes, prefix_bytes: int, record: bytes) -> tuple[bytes, bytes]:
    """The encoded key and the payload of the record found at `storage_key`.

    Args:
        storage_key: where it was found.
        prefix_bytes: how many bytes of the storage key come before the key.
        record: what was found.

    Raises:
        Corrupted: the record fails its checksum, or was sealed for another storage key.
    """
    body = record[_CHECKSUM_BYTES:]
    hashed = hash_bytes(body, crc32(storage_key))
    if hashed[:_CHECKSUM_BYTES] != record[:_CHECKSUM_BYTES]:
        if hashed[_CHECKSUM_BYTES:] == record[:_CHECKSUM_BYTES]:
            for form in FORMS:
                if found := form.match_short(body):
                    return storage_key[prefix_bytes:], form.layout % form.repeated(found.groups())
        raise Corrupted(f"record {storage_key[:64]!r} does not match its checksum")
    if len(storage_key) < KEY_BYTES_MAX:
        return storage_key[prefix_bytes:], body
    key_end = _LENGTH_BYTES + int.from_bytes(body[:_LENGTH_BYTES], "big")
    return body[_LENGTH_BYTES:key_end], body[key_end:]


def unseal_large_record(
    storage_key: bytes, prefix_bytes: int, record: bytes | memoryview
) -> tuple[bytes, bytes] | None:
    """Like `unseal`, but piece by piece, for a large record in a thread; None if it is damaged.

    To copy or hash 40 MB in one call would keep the interpreter's lock from the event loop for
    20 ms.
    """
    if len(record) <= _STEP_BYTES:  # this includes every record in a short form
        try:
            return unseal(storage_key, prefix_bytes, bytes(record))
        except Corrupted:
            return None
    key = storage_key[prefix_bytes:]
    start = _CHECKSUM_BYTES
    if len(storage_key) == KEY_BYTES_MAX:
        key_start = start + _LENGTH_BYTES
        start = key_start + int.from_bytes(record[start:key_start], "big")
        key = bytes(record[key_start:start])
    copy = BytesIO(bytes(len(record) - start))  # `getvalue` returns this buffer without a copy
    for offset in range(start, len(record), _STEP_BYTES):
        copy.write(record[offset : offset + _STEP_BYTES])
    payload = copy.getvalue()
    checksum = hash_pieces((bytes(record[_CHECKSUM_BYTES:start]), payload), crc32(storage_key))
    if checksum[:_CHECKSUM_BYTES] != record[:_CHECKSUM_BYTES]:
        return None
    return key, payload
