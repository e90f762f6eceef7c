"""The *head* of a large collection: its stored value, which has trie roots instead of members.

Such a value has the content type `CHUNKED` and the state of a data type. Its body is a pair: the
`TrieRoots` or nil for each incarnation (lifetime) of the key, and the usual body without the
members that are in chunks.
"""

import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from dynamo.core.chunks.chunk import ChunkId, ChunkRef
from dynamo.core.encoding.codec import (
    SHORT_LOCK_BYTES_MAX,
    decode_siblings,
    decode_value,
    is_tombstone,
    lock_of,
    stored_content_bytes,
)
from dynamo.core.ids import Actor
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Encoded, Siblings
from dynamo.errors import CodecError

CHUNKED: Final = "chunked"

# The bytes that mark an encoded value as chunked, after its 4-byte length prefix.
_TYPE_TAG: Final = b"\x99" + msgspec.msgpack.encode(CHUNKED)
_TYPE_TAG_AT: Final = slice(4, 4 + len(_TYPE_TAG))
_ITEM_BYTES: Final = 4  # the encoding overhead of each member
_length_at = struct.Struct(">I").unpack_from


class TrieRoots(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The trie roots of one collection: its members, and an index derived from the members.

    `origin` is the dot of the collection's first entry when it was chunked. It identifies the
    creation of the key, for deletes that cancel it (`datatypes/merging/deletes.py`).
    """

    members: ChunkRef | None = None
    index: ChunkRef | None = None
    origin: tuple[Actor, int] | None = None

    @property
    def refs(self) -> list[ChunkRef]:
        """The roots of those tries that are not empty."""
        return [ref for ref in (self.members, self.index) if ref]


_decode_body = msgspec.msgpack.Decoder(tuple[list[TrieRoots | None], msgspec.Raw]).decode


def encode_head_body(tries: Sequence[TrieRoots | None], rest: bytes) -> bytes:
    """Encode the body of a large collection's stored value.

    `tries` has the trie roots for each lifetime of the key. `rest` is the MessagePack of the key's
    content, without the members that are in chunks.
    """
    return msgspec.msgpack.encode((tries, msgspec.Raw(rest)))


def decode_head_body(body: bytes) -> tuple[list[TrieRoots | None], bytes]:
    """The inverse of `encode_head_body`. It raises only `CodecError`."""
    try:
        tries, rest = _decode_body(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CodecError(f"invalid head record for a large collection: {error}") from error
    return tries, bytes(rest)


def is_chunked_value(value: Value) -> bool:
    """Whether a value is a large collection, which refers to chunks that hold its members.

    Clients cannot forge this, since they cannot write `datatype_state`.
    """
    return value.content_type == CHUNKED and bool(value.datatype_state) and not value.deleted


def root_chunk_ids_in_encoded(encoded: bytes) -> list[ChunkId]:
    """The ids of the root chunks that encoded siblings refer to; [] if they are malformed.

    The siblings are decoded only if one of them is marked as a large collection.
    """
    try:
        at = 4 + _length_at(encoded)[0]
        end = len(encoded)
        while at < end:
            if encoded.startswith(_TYPE_TAG, at + 8):
                return root_chunk_ids_in_siblings(decode_siblings(encoded))
            at += 4 + _length_at(encoded, at)[0]
    except (struct.error, CodecError):
        pass
    return []


def root_chunk_ids_in_siblings(state: Siblings) -> list[ChunkId]:
    """The distinct ids of the root chunks that the siblings refer to. Skips malformed values."""
    roots: list[ChunkId] = []
    for _, live in state.entries.values():
        for value in live:
            if value[_TYPE_TAG_AT] == _TYPE_TAG:
                roots += [ref.id for ref in _refs_of(value)]
    return roots and sorted(set(roots))


def has_chunked_or_large_value(state: Siblings, bytes_min: int) -> bool:
    """Whether any sibling is marked as a large collection, or has at least `bytes_min` bytes."""
    for _, live in state.entries.values():
        for value in live:
            if value[_TYPE_TAG_AT] == _TYPE_TAG or len(value) >= bytes_min:
                return True
    return False


def chunked_bytes(state: Siblings) -> int:
    """Estimate the size of a key's chunks from its largest sibling; siblings share most chunks."""
    values = (value for _, live in state.entries.values() for value in live)
    heads = (value for value in values if value[_TYPE_TAG_AT] == _TYPE_TAG)
    return max((sum(ref.size_bytes for ref in _refs_of(head)) for head in heads), default=0)


def bytes_with_chunks(encoded: bytes) -> int:
    """About the size of encoded siblings together with their chunks."""
    return len(encoded) + (
        chunked_bytes(decode_siblings(encoded)) if root_chunk_ids_in_encoded(encoded) else 0
    )


def content_bytes(state: Siblings) -> int:
    """The space that a key's values and members take, without clocks, stamps and tombstones.

    Unlike the size of the state, it does not grow when something is removed. A lock counts if it is
    long, which it is only because of the writes that it holds.
    """
    inline_bytes = head_bytes = 0
    for _, value in state.dots():
        if value[_TYPE_TAG_AT] == _TYPE_TAG:
            sizes = (ref.size_bytes + _ITEM_BYTES * ref.count for ref in _refs_of(value))
            head_bytes = max(head_bytes, sum(sizes))
        with suppress(struct.error, IndexError, CodecError):
            if not is_tombstone(value):
                inline_bytes += stored_content_bytes(value)
        if (lock_bytes := len(lock_of(value))) > SHORT_LOCK_BYTES_MAX:
            inline_bytes += lock_bytes
    return inline_bytes + head_bytes


def _refs_of(encoded: Encoded) -> list[ChunkRef]:
    try:
        tries = (
            decode_head_body(value.body)[0]
            if is_chunked_value(value := decode_value(encoded))
            else []
        )
    except CodecError:
        return []
    return [ref for trie in tries if trie for ref in trie.refs]
