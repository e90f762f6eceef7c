"""The on-disk format of a chunk.

    row key   storage key of the object, cut to 479 bytes | its digest | id of the chunk
    value     length of what was cut (1 byte) | what was cut | the chunk

So the chunks of a partition, of a bucket and of a key are each one range. Keys share no rows, so
one key's record decides whether a row is needed. A chunk's id is its checksum.
"""

from typing import Final

from dynamo.core.chunks.chunk import CHUNK_ID_BYTES, ChunkId, chunk_id_of
from dynamo.storage.engine import KEY_BYTES_MAX, PutRow
from dynamo.storage.tables import Table

_STORAGE_KEY_BYTES_MAX: Final = KEY_BYTES_MAX - 2 * CHUNK_ID_BYTES


def chunk_row_prefix(storage_key: bytes) -> bytes:
    """The common prefix of all chunk rows of one object."""
    return storage_key[:_STORAGE_KEY_BYTES_MAX] + chunk_id_of(storage_key)


def chunk_put_operation(
    storage_key: bytes, prefix: bytes, chunk_id: ChunkId, data: bytes
) -> PutRow:
    """The row of a chunk. `prefix` is the `chunk_row_prefix` of the storage key."""
    cut = storage_key[_STORAGE_KEY_BYTES_MAX:]
    return PutRow(Table.CHUNKS, prefix + chunk_id, len(cut).to_bytes() + cut + data)


def chunk_in(chunk_id: ChunkId, value: bytes, *, is_verified: bool = False) -> bytes | None:
    """The encoded chunk in the value of a row; None if it is damaged."""
    data = value[1 + int.from_bytes(value[:1]) :]
    return data if is_verified or chunk_id_of(data) == chunk_id else None


def storage_key_in(row_key: bytes, value: bytes) -> bytes | None:
    """The storage key of the object that owns a chunk row; None if the row is damaged."""
    storage_key = row_key[: -2 * CHUNK_ID_BYTES]
    if len(storage_key) == _STORAGE_KEY_BYTES_MAX:
        storage_key += value[1 : 1 + int.from_bytes(value[:1])]
    return storage_key if chunk_row_prefix(storage_key) == row_key[:-CHUNK_ID_BYTES] else None
