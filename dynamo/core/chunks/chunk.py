"""A chunk: one node of a radix trie, named by the hash of its bytes.

A trie maps keys to values, both bytes, in the order of the keys. It branches on the hexadecimal
digits of a key, its *path*. So the content of a chunk says where in a trie it belongs.
"""

from hashlib import blake2b
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta, Struct

from dynamo.errors import CodecError

CHUNK_ID_BYTES: Final = 16

ChunkId: TypeAlias = Annotated[bytes, Meta(min_length=CHUNK_ID_BYTES, max_length=CHUNK_ID_BYTES)]
_Amount: TypeAlias = Annotated[int, Meta(ge=1, le=2**53)]


class ChunkRef(Struct, frozen=True, array_like=True, gc=False):
    """A reference to a chunk, with the number and the size of all items below it."""

    id: ChunkId
    count: _Amount
    size_bytes: _Amount


class LeafChunk(Struct, frozen=True, array_like=True, tag=0, gc=False):
    """A leaf of the trie: its items, sorted by key."""

    items: Annotated[dict[bytes, bytes], Meta(min_length=1)]

    @property
    def path(self) -> str:
        """The trie path (hex digits) of the leaf's first key, which leads from the root to it."""
        return trie_path_of(next(iter(self.items)))


class InnerChunk(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A branch: the common prefix of the paths below it, and a child for each next digit."""

    path: str
    slots: Annotated[dict[str, ChunkRef], Meta(min_length=2, max_length=17)]

    def child_for_path(self, path: str) -> ChunkRef | None:
        """The child under which `path` belongs; None if there is no such child."""
        at = len(self.path)
        return self.slots.get(path[at : at + 1])


TrieChunk: TypeAlias = LeafChunk | InnerChunk

encode_chunk = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(TrieChunk).decode
_LEAF_START: Final = encode_chunk(LeafChunk({}))[:2]


def trie_path_of(key: bytes) -> str:
    """A key's path in the trie: its hex digits, and a "." that sorts before all digits."""
    return key.hex() + "."


def chunk_id_of(data: bytes) -> ChunkId:
    """The id of an encoded chunk: the hash of its bytes."""
    return blake2b(data, digest_size=CHUNK_ID_BYTES).digest()


def decode_chunk(data: bytes) -> TrieChunk:
    """The inverse of `encode_chunk`. It raises only `CodecError`."""
    try:
        chunk: TrieChunk = _decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CodecError(f"invalid chunk: {error}") from error
    return chunk


def child_chunk_ids(data: bytes) -> list[ChunkId]:
    """The chunks that an encoded chunk refers to. Decodes no leaf; raises only `CodecError`."""
    if data.startswith(_LEAF_START) or isinstance(chunk := decode_chunk(data), LeafChunk):
        return []
    return [child.id for child in chunk.slots.values()]
