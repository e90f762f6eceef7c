"""Limits on the number of items in a dumped state. Each check raises `CodecError`.

A compressed frame of a few hundred kB can expand to 256 MiB, and decoding can take fifty times
that. So items are counted first.
"""

from collections.abc import Sequence
from typing import Final

from dynamo.core.datatypes import hyperloglog
from dynamo.core.datatypes.content import ContentNode, Kind, Sketch
from dynamo.core.datatypes.join import datatype_versions_of
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.encoding.codec import (
    count_actors_and_values,
    decode_value,
    siblings_bytes,
    split_header_and_body,
)
from dynamo.core.encoding.packed_items import count_msgpack_items
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import CodecError
from dynamo.features.dumps.rules.contents import ENCODED_BYTES_MAX

KEY_ENTRIES_MAX: Final = 2**18
PAGE_ENTRIES_MAX: Final = 2**20
"""The most actors and siblings of a page.

Each takes 16 bytes, and a page has at most 8 MiB before its last key.
"""

KEY_ITEMS_MAX: Final = 2**22
"""The most MessagePack items in a key with few siblings. A hash of 10,000 fields has 90,000."""

# Each concurrent writer of a collection stores a full copy, so between these sibling counts the
# item limit grows in proportion. The upper count exceeds the default `siblings_max`.
_FEW_SIBLINGS: Final = 32
_MANY_SIBLINGS: Final = 128

JOIN_STEPS_MAX: Final = 2**21
"""The most work that merging a dumped key's siblings may take.

Work is the number of siblings times their distinct nodes and entries. The limit allows about 100
sibling sets of 10,000 members.
"""

_LENGTH_BYTES: Final = 4
_REGISTERS_MAX: Final = 2**hyperloglog.PRECISION_MAX


def check_sibling_count(encoded: bytes, before: int) -> int:
    """Check the number of actors and siblings in a state, and in its page so far.

    `before` is the page's count without this state. Returns the new count.
    """
    entries = count_actors_and_values(encoded)
    if entries > KEY_ENTRIES_MAX or before + entries > PAGE_ENTRIES_MAX:
        raise CodecError(
            f"found {entries} siblings and writers; the limit is {KEY_ENTRIES_MAX} per key and"
            f" {PAGE_ENTRIES_MAX} per page"
        )
    return before + entries


def check_msgpack_item_count(state: Siblings) -> None:
    """Check a state's size and its count of MessagePack items, before its values are decoded."""
    if (size_bytes := siblings_bytes(state)) <= KEY_ITEMS_MAX:
        return
    if size_bytes > ENCODED_BYTES_MAX:
        raise CodecError(
            f"values total {size_bytes} bytes, exceeding the limit of {ENCODED_BYTES_MAX}"
        )
    siblings = min(max(len(state), _FEW_SIBLINGS), _MANY_SIBLINGS)
    left = items_max = KEY_ITEMS_MAX * siblings // _FEW_SIBLINGS
    for _, value in state.dots():
        described, body = split_header_and_body(value)
        header_end = _LENGTH_BYTES + int.from_bytes(described[:_LENGTH_BYTES])
        left -= count_msgpack_items(described[_LENGTH_BYTES:header_end], left)
        # Only the codec can tell a data type's state from a consistent object's stamp and version.
        if datatype_state := decode_value(described).datatype_state:
            left -= count_msgpack_items(datatype_state, left)
            left -= count_msgpack_items(bytes(body), left)  # a data type's body is MessagePack too
        if left < 0:
            raise CodecError(f"metadata and members exceed the limit of {items_max} items")


def check_join_cost(values: Sequence[Value]) -> None:
    """Check the cost of joining siblings. The join looks up every entry in every sibling."""
    versions = datatype_versions_of(values)
    incarnations = [incarnation for version in versions for incarnation in version.incarnations]
    if len(versions) == len(incarnations) == 1 and incarnations[0].kind is not Kind.HLL:
        return
    # There is one join per creation time, and each incarnation is compared with all others.
    beginnings = {
        incarnation.created_at_ms
        for version in versions
        if version.encoding > 2
        for incarnation in version.incarnations
    }
    unvisited = [[incarnation.root for incarnation in incarnations]]
    steps = len(beginnings) * len(incarnations) ** 2
    while unvisited:
        nodes = unvisited.pop()  # the siblings' nodes at one path
        entries = [entry for node in nodes for entry in node.entries]
        if any(
            type(entry) is Sketch and len(entry.registers) > _REGISTERS_MAX for entry in entries
        ):
            raise CodecError("HyperLogLog exceeds the maximum precision")
        dots = {(entry.actor, entry.counter) for entry in entries}
        steps += len(versions) * (1 + len(dots)) + max(len(beginnings) - 1, 0) * len(nodes)
        if steps > JOIN_STEPS_MAX:
            raise CodecError(f"the {len(versions)} siblings contain too many members to merge")
        children: dict[bytes, list[ContentNode]] = {}
        for node in nodes:
            if not is_chunked(node):
                for name, child in node.children.items():
                    children.setdefault(name, []).append(child)
        unvisited += children.values()
