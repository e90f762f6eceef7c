"""What a key and its state look like on the disk: places and sealed records.

    place    prefix | encoded key                                    up to 510 bytes
             its first 495 bytes | BLAKE2b-128 of the encoded key    if that is longer: 511 bytes
    record   checksum (8 bytes) | body
    body     payload                                                 of a place up to 510 bytes
             u16 length of the encoded key | encoded key | payload   of one of 511

An LMDB key has at most 511 bytes and a client's key up to 8 KiB, so the places of long keys are cut
and end in a digest. They are longer than all others, so the two kinds cannot collide. The disk is
ordered by places: long keys that begin with the same 495 bytes are in the order of their digests.

The checksum is half of MurmurHash3-128 over the body, seeded by the place, so that a record at the
wrong place fails it as well. It takes half the time of zlib's CRC-32 (0.28 us against 0.5 us for
1 KiB) and misses a random error once in 2^64 instead of once in 2^32. CRC-32 is certain to find
short bursts of errors, but errors below a file system damage whole sectors or pages.
"""

import hashlib
from zlib import crc32

from mmh3 import hash_bytes, mmh3_x64_128

from dynamo.errors import Corrupted
from dynamo.storage.engine import KEY_BYTES_MAX

PARTITION_BYTES = 2
"""A partition as part of a place, big-endian, so that places are in the order of partitions."""

_DIGEST_BYTES = 16
CUT_BYTES = KEY_BYTES_MAX - _DIGEST_BYTES
"""What the place of a long key keeps of prefix and key."""

_CHECKSUM_BYTES = 8
_LENGTH_BYTES = 2
_STEP_BYTES = 2**18


def partition_prefix(partition: int) -> bytes:
    """What the places of a partition begin with."""
    return partition.to_bytes(PARTITION_BYTES, "big")


def place_of(prefix: bytes, key: bytes) -> bytes:
    """The place of the record of an encoded key, in the range that begins with `prefix`."""
    place = prefix + key
    if len(place) < KEY_BYTES_MAX:
        return place
    digest = hashlib.blake2b(key, digest_size=_DIGEST_BYTES).digest()
    return place[:CUT_BYTES] + digest


def after_prefix(prefix: bytes) -> bytes | None:
    """The end of the range of places that begin with `prefix`; None: the end of the table."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def next_place(place: bytes) -> bytes:
    """The lowest place behind one."""
    return place + b"\0" if len(place) < KEY_BYTES_MAX else after_prefix(place) or place


def seal(place: bytes, key: bytes, payload: bytes) -> bytes:
    """The record of `key`, whose place is `place`."""
    if len(place) == KEY_BYTES_MAX:
        payload = len(key).to_bytes(_LENGTH_BYTES, "big") + key + payload
    return hash_bytes(payload, crc32(place))[:_CHECKSUM_BYTES] + payload


def unseal(place: bytes, prefix_bytes: int, record: bytes) -> tuple[bytes, bytes]:
    """The encoded key and the payload of the record found at `place`.

    Args:
        place: where it was found.
        prefix_bytes: how many bytes of the place come before the key.
        record: what was found.

    Raises:
        Corrupted: the record fails its checksum, or was sealed for another place.
    """
    body = record[_CHECKSUM_BYTES:]
    if hash_bytes(body, crc32(place))[:_CHECKSUM_BYTES] != record[:_CHECKSUM_BYTES]:
        raise Corrupted(f"the record of {place[:64]!r} does not match its checksum")
    if len(place) < KEY_BYTES_MAX:
        return place[prefix_bytes:], body
    key_end = _LENGTH_BYTES + int.from_bytes(body[:_LENGTH_BYTES], "big")
    return body[_LENGTH_BYTES:key_end], body[key_end:]


def unseal_in_steps(
    place: bytes, prefix_bytes: int, record: bytes | memoryview
) -> tuple[bytes, bytes] | None:
    """`unseal` for a large record in a thread; None if it is damaged.

    To copy or hash 40 MB in one call would keep the interpreter's lock from the event loop for
    20 ms. `join` releases it.
    """
    key, start = place[prefix_bytes:], _CHECKSUM_BYTES
    if len(place) == KEY_BYTES_MAX:
        key_start = start + _LENGTH_BYTES
        start = key_start + int.from_bytes(record[start:key_start], "big")
        key = bytes(record[key_start:start])
    checksum = mmh3_x64_128(seed=crc32(place))
    checksum.update(bytes(record[_CHECKSUM_BYTES:start]))
    pieces = [bytes(record[at : at + _STEP_BYTES]) for at in range(start, len(record), _STEP_BYTES)]
    for piece in pieces:
        checksum.update(piece)
    if checksum.digest()[:_CHECKSUM_BYTES] != record[:_CHECKSUM_BYTES]:
        return None
    return key, b"".join(pieces)
