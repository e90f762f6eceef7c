"""What a disk has of the chunks that its heads refer to. It uses none of the store's walks."""

import random
from contextlib import contextmanager, suppress
from unittest.mock import patch

from chaos.simulation.world import until
from dynamo.core.chunks import workspace
from dynamo.core.chunks.chunk import child_chunk_ids
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.datatypes import bulk
from dynamo.core.datatypes.members import rewrite
from dynamo.errors import Corrupted
from dynamo.node.chunks.answers import PIN_S_MAX
from dynamo.storage.chunks import cache, key_chunks
from dynamo.storage.chunks.rows import chunk_in, chunk_row_prefix
from dynamo.storage.records import PARTITION_BYTES, unseal
from dynamo.storage.tables import Table
from tests.simulation.support.checks import Violation

ALL = b"", None, 10**9


def missing_and_left_over(engine):
    """The keys of the rows that heads need in vain, and of those that no head needs."""
    rows = dict(engine.scan(Table.CHUNKS, *ALL))
    needed = set()
    missing = set()
    for place, record in engine.scan(Table.OBJECTS, *ALL):
        prefix = chunk_row_prefix(place)
        waiting = None
        with suppress(Corrupted):
            waiting = root_chunk_ids_in_encoded(unseal(place, PARTITION_BYTES, record)[1])
        if waiting is None:  # they stay until the lost head is replaced
            needed.update(row for row in rows if row.startswith(prefix))
        while waiting:
            needed.add(row := prefix + (chunk_id := waiting.pop()))
            if data := chunk_in(chunk_id, rows.get(row, b"")):
                waiting += child_chunk_ids(data)
            else:
                missing.add(row)
    return missing, rows.keys() - needed


def wrong_chunks(world):
    """A sentence for each running node that lacks chunks, or has too many."""
    found = {
        node.view.me: missing_and_left_over(node.replica.chunks.engine)
        for node in world.running_nodes()
    }
    return [
        f"{name}: {len(rows)} chunks are {how}, as {min(rows)[:-32]!r}"
        for name, both in found.items()
        for how, rows in zip(("missing", "left over"), both, strict=True)
        if rows
    ]


async def lasting_wrong_chunks(*worlds):
    """`wrong_chunks` as violations, if they outlast all pins. Those of now expire early."""
    for node in (node for world in worlds for node in world.running_nodes()):
        for chunks in node.replica.chunks.busy.values():
            for pin in chunks.pins.values():
                pin.until_s = 0
    with suppress(TimeoutError):
        await until(lambda: not any(map(wrong_chunks, worlds)), within_s=PIN_S_MAX + 30, every_s=1)
    return [
        Violation(rule="chunks", key="*", text=text)
        for world in worlds
        for text in wrong_chunks(world)
    ]


@contextmanager
def small_chunks(leaf_bytes, slice_chunks=key_chunks.SLICE_CHUNKS, cache_bytes=2**24):
    """While this lasts, a few members make a large collection, and a few chunks a page."""
    with (
        patch.object(workspace, "LEAF_BYTES", leaf_bytes),
        patch.object(key_chunks, "SLICE_CHUNKS", slice_chunks),
        patch.object(cache, "CACHE_BYTES_MAX", cache_bytes),
        patch.object(cache, "DECODED_BYTES_MAX", cache_bytes // 8),
    ):
        yield


@contextmanager
def chunks_of_seed(seed):
    """The sizes that a seed of the swarm draws. With most, nearly all collections are chunked."""
    rng = random.Random(f"{seed}/chunks")
    leaf_bytes = rng.choice((8, workspace.LEAF_BYTES, 24, 64, workspace.LEAF_BYTES))
    pauses_often = rng.random() < 0.25
    with (
        small_chunks(leaf_bytes, rng.choice((16, 128)), rng.choice((2**18, 2**24))),
        patch.object(workspace, "SLICE_STEPS", 100 if pauses_often else workspace.SLICE_STEPS),
        patch.object(rewrite, "BATCH_MEMBERS", 2 if pauses_often else rewrite.BATCH_MEMBERS),
        patch.object(bulk, "AT_ONCE_MAX", 4 if pauses_often else bulk.AT_ONCE_MAX),
    ):
        yield
