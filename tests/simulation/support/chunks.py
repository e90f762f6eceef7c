"""What a disk has of the chunks that its heads refer to. It uses none of the store's walks."""

from contextlib import suppress

from dynamo.core.chunks.chunk import children_of
from dynamo.core.chunks.heads import roots_of
from dynamo.errors import Corrupted
from dynamo.storage.chunks.rows import chunk_in, row_prefix
from dynamo.storage.engine import Table
from dynamo.storage.records import PARTITION_BYTES, unseal

ALL = b"", None, 10**9


def missing_and_left_over(engine):
    """The keys of the rows that heads need in vain, and of those that no head needs."""
    rows, needed, missing = dict(engine.scan(Table.CHUNKS, *ALL)), set(), set()
    for place, record in engine.scan(Table.OBJECTS, *ALL):
        prefix, waiting = row_prefix(place), None
        with suppress(Corrupted):
            waiting = roots_of(unseal(place, PARTITION_BYTES, record)[1])
        if waiting is None:  # they stay until the lost head is replaced
            needed.update(row for row in rows if row.startswith(prefix))
        while waiting:
            needed.add(row := prefix + (chunk_id := waiting.pop()))
            if data := chunk_in(chunk_id, rows.get(row, b"")):
                waiting += children_of(data)
            else:
                missing.add(row)
    return missing, rows.keys() - needed


def wrong_chunks(world):
    """A sentence for each running node that lacks chunks, or has too many."""
    found = {
        node.view.me: missing_and_left_over(node.replica.chunks.engine) for node in world.running()
    }
    return [
        f"{name}: {len(rows)} chunks are {how}, as {min(rows)[:-32]!r}"
        for name, both in found.items()
        for how, rows in zip(("missing", "left over"), both, strict=True)
        if rows
    ]
