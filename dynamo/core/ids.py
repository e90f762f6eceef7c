"""Identifiers: nodes, actors, dots, buckets and keys, and the encoding of a key as bytes.

A key is three byte strings: bucket type, bucket and key. Its encoding puts a length before each of
the first two. That makes it unambiguous and gives all keys of a bucket one prefix, so a bucket is
one contiguous range of a partition.

A *tag* may precede the key's name. It is not part of the `Key`, and holds two things:

* The bucket's generation, which each flush advances (`objects/generations.py`). It does not change
  the key's partition.
* The `group_separator` of the bucket's type, if it has one. The key is then placed by its *group*,
  the text before the first separator. A key's partition thus follows from its bytes alone, even on
  a node that knows no bucket types.

    ungrouped, never flushed    no tag
    ungrouped                   TAG_START, a 0 bit, the generation (63 bits)
    grouped                     TAG_START, a 1 bit, the generation (55 bits), the separator (1 byte)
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
"""The first bytes of a tag, which marks grouped keys and those written after a bucket's flush.

No key name may begin with them. They are random, and invalid as UTF-8.
"""

TAG_BYTE = TAG_START[0]
"""An encoded key without this byte has no tag.

Testing for the byte is ten times as fast as parsing.
"""

_NUMBER_BYTES = 8
_TAG_BYTES = len(TAG_START) + _NUMBER_BYTES
_GROUPED_BIT = 1 << 63

GENERATION_MAX = 2**55 - 1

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


def key_tag(generation: int, separator: bytes = b"") -> bytes:
    """The bytes between a key's bucket and its name.

    The tags of grouped keys sort after all others, and each kind sorts by generation.
    """
    if separator:
        return TAG_START + (_GROUPED_BIT | generation << 8 | separator[0]).to_bytes(_NUMBER_BYTES)
    return TAG_START + generation.to_bytes(_NUMBER_BYTES) if generation else b""


def generation_of(encoded_key: bytes) -> tuple[bytes, int]:
    """A key's encoded bucket, and its generation number, which each flush of the bucket raises."""
    bucket = encoded_key and bucket_and_type_prefixes(encoded_key)[0]
    if not encoded_key.startswith(TAG_START, at := len(bucket)):
        return bucket, 0
    number = int.from_bytes(encoded_key[at + len(TAG_START) : at + _TAG_BYTES])
    return bucket, (number ^ _GROUPED_BIT) >> 8 if number & _GROUPED_BIT else number


def generation_prefix(encoded_key: bytes) -> bytes:
    """The part of a valid encoded key before its name: type, bucket and tag."""
    at = len(bucket_and_type_prefixes(encoded_key)[0])
    return encoded_key[: at + _TAG_BYTES * encoded_key.startswith(TAG_START, at)]


def without_tag(encoded_key: bytes) -> bytes:
    """A key as `encode_key` makes it, without its generation and group separator."""
    at = encoded_key[0] + 3
    at += int.from_bytes(encoded_key[at - 2 : at])
    if not encoded_key.startswith(TAG_START, at):
        return encoded_key
    return encoded_key[:at] + encoded_key[at + _TAG_BYTES :]


def group_separator_in(encoded_key: bytes) -> bytes:
    """The separator in the tag of an encoded key or bucket; b"" if it is not grouped."""
    if TAG_BYTE not in encoded_key:
        return b""
    at = encoded_key[0] + 3
    at += int.from_bytes(encoded_key[at - 2 : at])
    tag = encoded_key[at : at + _TAG_BYTES]
    is_grouped = len(tag) == _TAG_BYTES and tag.startswith(TAG_START) and tag[-_NUMBER_BYTES] >> 7
    return tag[-1:] if is_grouped else b""


def group_of(encoded_key: bytes) -> bytes | None:
    """The text of a key's name before its first separator; None if the key is not grouped."""
    if not (separator := group_separator_in(encoded_key)):
        return None
    at = encoded_key[0] + 3
    name_at = at + int.from_bytes(encoded_key[at - 2 : at]) + _TAG_BYTES
    return encoded_key[name_at:].partition(separator)[0]


@lru_cache(maxsize=1024)  # one request needs its key's partition about a dozen times
def hashed_part(encoded_key: bytes) -> bytes:
    """The bytes that place a key: its group alone if it has one, or else its untagged encoding."""
    group = group_of(encoded_key)
    return without_tag(encoded_key) if group is None else group


def check_key(name: bytes) -> bytes:
    """Validate and return a key's name.

    Raises `BadRequest` if it is empty, too long or reserved.
    """
    if not 0 < len(name) <= KEY_BYTES_MAX:
        raise BadRequest(f"key must be between 1 and {KEY_BYTES_MAX} bytes long, got {len(name)}")
    if name.startswith(TAG_START):
        raise BadRequest(f"keys that begin with the bytes {TAG_START.hex()} are reserved")
    return name


def encode_key(key: Key, separator: bytes = b"") -> bytes:
    """A key as bytes: length of type (1 byte), type, length of bucket (2), bucket, key.

    With a group `separator`, it has the tag of generation 0.

    Raises:
        BadRequest: a name is empty or too long.
    """
    bucket_type, bucket, name = key
    if not 0 < len(name) <= KEY_BYTES_MAX or name[0] == TAG_BYTE:
        check_key(name)  # called only for suspect names, to keep the hot path fast
    return _prefix(bucket_type, bucket, separator) + name


@lru_cache(maxsize=1024)
def _prefix(bucket_type: bytes, bucket: bytes, separator: bytes) -> bytes:
    return encode_bucket(Bucket(bucket_type, bucket)) + key_tag(0, separator)


def decode_key(data: bytes) -> Key:
    """The inverse of `encode_key`, for a key of any generation.

    Raises:
        CodecError: `data` is not an encoded key.
    """
    type_end, bucket_end = check_encoded_key(data)
    if TAG_BYTE in data:
        data = without_tag(data)
    return Key(data[1:type_end], data[type_end + 2 : bucket_end], data[bucket_end:])


def check_encoded_key(data: bytes) -> tuple[int, int]:
    """Validate an encoded key, and return the offsets at which its bucket type and bucket end.

    It checks the same as `decode_key`, in half the time.
    """
    if TAG_BYTE in data:
        data = without_tag(data)
    type_end = 1 + data[0] if data else 0
    bucket_end = type_end + 2 + int.from_bytes(data[type_end : type_end + 2], "big")
    if not (
        1 < type_end <= 1 + BUCKET_TYPE_BYTES_MAX
        and 0 < bucket_end - type_end - 2 <= BUCKET_BYTES_MAX
        and 0 < len(data) - bucket_end <= KEY_BYTES_MAX
    ):
        raise CodecError(f"invalid encoded key: {data[:32]!r}")
    return type_end, bucket_end
