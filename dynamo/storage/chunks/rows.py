"""What a chunk looks like on the disk.

    row key   place of the key's record, cut to 479 bytes | digest of the place | id of the chunk
    value     length of what was cut (1 byte) | what was cut | the chunk

So the chunks of a partition, of a bucket and of a key are each one range. Keys share no rows, so
the head of one key decides whether a row is needed. A chunk's id is its checksum.
"""

from typing import Final

from dynamo.core.chunks.chunk import CHUNK_ID_BYTES, ChunkId, id_of
from dynamo.storage.engine import KEY_BYTES_MAX, PutRow, Table

_PLACE_BYTES_MAX: Final = KEY_BYTES_MAX - 2 * CHUNK_ID_BYTES


def row_prefix(place: bytes) -> bytes:
    """What the rows of the key at a place begin with."""
    return place[:_PLACE_BYTES_MAX] + id_of(place)


def row_of(place: bytes, prefix: bytes, chunk_id: ChunkId, data: bytes) -> PutRow:
    """The row of a chunk. `prefix` is the `row_prefix` of the place."""
    cut = place[_PLACE_BYTES_MAX:]
    return PutRow(Table.CHUNKS, prefix + chunk_id, len(cut).to_bytes() + cut + data)


def chunk_in(chunk_id: ChunkId, value: bytes) -> bytes | None:
    """The encoded chunk in the value of a row; None if it is damaged."""
    data = value[1 + int.from_bytes(value[:1]) :]
    return data if id_of(data) == chunk_id else None


def place_in(row_key: bytes, value: bytes) -> bytes | None:
    """The place of the key to which a row belongs; None if that is damaged."""
    place = row_key[: -2 * CHUNK_ID_BYTES]
    if len(place) == _PLACE_BYTES_MAX:
        place += value[1 : 1 + int.from_bytes(value[:1])]
    return place if row_prefix(place) == row_key[:-CHUNK_ID_BYTES] else None
