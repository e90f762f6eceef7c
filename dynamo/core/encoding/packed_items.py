"""Counts the items in MessagePack without decoding them.

An item of one byte can take a hundred in memory, and decoders limit only the length of each array
or map, not the total.
"""

from typing import Final

import msgpack

from dynamo.errors import CodecError

_ARRAYS: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
_MAPS: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})


def count_msgpack_items(packed: bytes, items_max: int) -> int:
    """Count the items in MessagePack bytes, at all depths.

    If array and map headers declare more items than are present, the declared number is returned.
    Counting stops above `items_max`.

    Raises:
        CodecError: the bytes are not MessagePack.
    """
    unpacker = msgpack.Unpacker(max_buffer_size=len(packed))
    unpacker.feed(packed)
    items = claimed = 0
    try:
        while max(items, claimed) <= items_max and (at := unpacker.tell()) < len(packed):
            if packed[at] in _ARRAYS:
                claimed += unpacker.read_array_header()
            elif packed[at] in _MAPS:
                claimed += 2 * unpacker.read_map_header()
            else:
                unpacker.skip()
            items += 1
    except (msgpack.UnpackException, ValueError) as error:
        raise CodecError(f"invalid MessagePack: {error!r}") from error
    return max(items, claimed)
