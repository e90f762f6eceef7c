"""Identifiers: nodes, actors, dots, buckets and keys, and the encoding of a key as bytes.

A key is three byte strings: bucket type, bucket and key. Its encoding puts a length before each of
the first two. That makes it unambiguous and gives all keys of a bucket one prefix, so a bucket is
one contiguous range of a partition.

Each flush of a bucket begins a new generation. A *tag* with its number then precedes the key's name
(`objects/generations.py`). It changes neither the key's partition nor its `Key`.
"""

import re
from functools import lru_cache
from typing import NamedTuple, NewType

from dynamo.errors import BadRequest, CodecError

NodeId = NewType("NodeId", str)
"""A node's name, unique in its cluster: lower-case letters, digits, `.`, `_`, `-`, at most 64."""

Actor = NewType("Actor", bytes)
"""The writer id in a dot: 8 random bytes.

A node draws a new actor after a crash, and whenever it may have lost data.
"""

ACTOR_BYTES = 8

# Partition, bucket type, bucket and a digest together fit into an LMDB key (511 bytes).
BUCKET_TYPE_BYTES_MAX = 64
BUCKET_BYTES_MAX = 400
KEY_BYTES_MAX = 8192

PROCESSES_MAX = 256
"""The most processes of one `dynamo serve`."""

DEFAULT_BUCKET_TYPE = b"default"

TAG_START = bytes.fromhex("f7c1d09a5e83b46c")
"""The first bytes of a generation tag, which marks the keys written after a bucket's flush.

No key name may begin with them. They are random, and invalid as UTF-8.
"""

TAG_BYTE = TAG_START[0]
"""An encoded key without this byte has no generation tag.

Testing for the byte is ten times as fast as parsing.
"""

_NUMBER_BYTES = 8
_TAG_BYTES = len(TAG_START) + _NUMBER_BYTES

_NODE_ID = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")


def is_node_id(text: str) -> bool:
    """Whether `text` may name a node."""
    return _NODE_ID.fullmatch(text) is not None


def process_node_id(node: str, number: int) -> NodeId:
    """The node id of a process of `dynamo serve --processes`. The first keeps the plain name."""
    return NodeId(node if number == 1 else f"{node}-{number}")


class Address(NamedTuple):
    """The host and port of a listening socket."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Dot(NamedTuple):
    """The id of a write: an actor and its counter (Almeida et al., dotted version vectors)."""

    actor: Actor
    counter: int


class Bucket(NamedTuple):
    """A namespace of keys, with properties of its own."""

    bucket_type: bytes
    bucket: bytes


class Key(NamedTuple):
    """The full name of a stored object."""

    bucket_type: bytes
    bucket: bytes
    key: bytes


def encode_bucket(bucket: Bucket) -> bytes:
    """The prefix that the encoded keys of this bucket have, and no others.

    Raises:
        BadRequest: a name is empty or too long.
    """
    if not 0 < len(bucket.bucket_type) <= BUCKET_TYPE_BYTES_MAX:
        raise BadRequest(
            f"bucket type name must be between 1 and {BUCKET_TYPE_BYTES_MAX} bytes long, got"
            f" {len(bucket.bucket_type)}"
        )
    if not 0 < len(bucket.bucket) <= BUCKET_BYTES_MAX:
        raise BadRequest(
            f"bucket name must be between 1 and {BUCKET_BYTES_MAX} bytes long, got"
            f" {len(bucket.bucket)}"
        )
    return b"%c%b%b%b" % (
        len(bucket.bucket_type),
        bucket.bucket_type,
        len(bucket.bucket).to_bytes(2, "big"),
        bucket.bucket,
    )


def type_prefix(bucket_type: bytes) -> bytes:
    """The prefix that the encoded keys of this bucket type have, and no others."""
    return bytes([len(bucket_type)]) + bucket_type


def bucket_and_type_prefixes(encoded_key: bytes) -> tuple[bytes, bytes]:
    """The prefixes of a valid key that name its bucket and its bucket type."""
    type_end = 1 + encoded_key[0]
    bucket_end = type_end + 2 + int.from_bytes(encoded_key[type_end : type_end + 2], "big")
    return encoded_key[:bucket_end], encoded_key[:type_end]


def is_within_one_bucket(prefix: bytes) -> bool:
    """Whether all encoded keys with this prefix are of one bucket."""
    type_end = 1 + prefix[0] if prefix else 0
    return len(prefix) >= type_end + 2 + int.from_bytes(prefix[type_end : type_end + 2])


def decode_bucket(encoded: bytes) -> Bucket:
    """The inverse of `encode_bucket`, for a valid bucket."""
    return Bucket(encoded[1 : 1 + encoded[0]], encoded[3 + encoded[0] :])


def generation_tag(number: int) -> bytes:
    """The bytes between bucket and key name that mark a key's generation; b"" for generation 0.

    Each flush of a bucket begins a new generation.
    """
    return TAG_START + number.to_bytes(_NUMBER_BYTES) if number else b""


def generation_of(encoded_key: bytes) -> tuple[bytes, int]:
    """A key's encoded bucket, and its generation number, which each flush of the bucket raises."""
    bucket = encoded_key and bucket_and_type_prefixes(encoded_key)[0]
    if not encoded_key.startswith(TAG_START, at := len(bucket)):
        return bucket, 0
    return bucket, int.from_bytes(encoded_key[at + len(TAG_START) : at + _TAG_BYTES])


def generation_prefix(encoded_key: bytes) -> bytes:
    """The part of a valid encoded key before its name: type, bucket and generation tag."""
    at = len(bucket_and_type_prefixes(encoded_key)[0])
    return encoded_key[: at + _TAG_BYTES * encoded_key.startswith(TAG_START, at)]


def without_generation_tag(encoded_key: bytes) -> bytes:
    """A key as `encode_key` makes it, without its generation."""
    at = encoded_key[0] + 3
    at += int.from_bytes(encoded_key[at - 2 : at])
    if not encoded_key.startswith(TAG_START, at):
        return encoded_key
    return encoded_key[:at] + encoded_key[at + _TAG_BYTES :]


def check_key(name: bytes) -> bytes:
    """Validate and return a key's name.

    Raises `BadRequest` if it is empty, too long or reserved.
    """
    if not 0 < len(name) <= KEY_BYTES_MAX:
        raise BadRequest(f"key must be between 1 and {KEY_BYTES_MAX} bytes long, got {len(name)}")
    if name.startswith(TAG_START):
        raise BadRequest(f"keys that begin with the bytes {TAG_START.hex()} are reserved")
    return name


def encode_key(key: Key) -> bytes:
    """A key as bytes: length of type (1 byte), type, length of bucket (2), bucket, key.

    Raises:
        BadRequest: a name is empty or too long.
    """
    bucket_type, bucket, name = key
    if not 0 < len(name) <= KEY_BYTES_MAX or name[0] == TAG_BYTE:
        check_key(name)  # called only for suspect names, to keep the hot path fast
    return _prefix(bucket_type, bucket) + name


@lru_cache(maxsize=1024)
def _prefix(bucket_type: bytes, bucket: bytes) -> bytes:
    return encode_bucket(Bucket(bucket_type, bucket))


def decode_key(data: bytes) -> Key:
    """The inverse of `encode_key`, for a key of any generation.

    Raises:
        CodecError: `data` is not an encoded key.
    """
    type_end, bucket_end = check_encoded_key(data)
    if TAG_BYTE in data:
        data = without_generation_tag(data)
    return Key(data[1:type_end], data[type_end + 2 : bucket_end], data[bucket_end:])


def check_encoded_key(data: bytes) -> tuple[int, int]:
    """Validate an encoded key, and return the offsets at which its bucket type and bucket end.

    It checks the same as `decode_key`, in half the time.
    """
    if TAG_BYTE in data:
        data = without_generation_tag(data)
    type_end = 1 + data[0] if data else 0
    bucket_end = type_end + 2 + int.from_bytes(data[type_end : type_end + 2], "big")
    if not (
        1 < type_end <= 1 + BUCKET_TYPE_BYTES_MAX
        and 0 < bucket_end - type_end - 2 <= BUCKET_BYTES_MAX
        and 0 < len(data) - bucket_end <= KEY_BYTES_MAX
    ):
        raise CodecError(f"invalid encoded key: {data[:32]!r}")
    return type_end, bucket_end
