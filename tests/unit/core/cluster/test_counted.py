"""Decoders check the declared size of a peer's input before allocating memory for it."""

import tracemalloc

import msgpack
import pytest

from dynamo.core.buckets.bucket_changes import decode_changes
from dynamo.core.cluster.gossip_records import GossipRecord, RecordRevision, decode_gossip_record
from dynamo.core.cluster.membership import decode_member
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.rebalancing.rebalance_progress import decode_progress
from dynamo.errors import CodecError
from tests.unit.core.rebalancing.clusters import initial_placement

PLACEMENT = initial_placement(3, "ab", partitions=8).to_gossip_record()
MANY = 200_000


def announced(size_bytes):
    """Nested lists, each of which declares 60,000 items."""
    return ((b"\xdc" + (60_000).to_bytes(2, "big")) * 100).ljust(size_bytes, b"\x00")


CASES = {
    "fact": lambda: (decode_gossip_record, announced(MANY)),
    "large fact": lambda: (decode_gossip_record, msgpack.packb([b"ring", [[]] * 2 * MANY, b""])),
    "member": lambda: (decode_member, GossipRecord(b"mn1", b"", announced(MANY))),
    "bucket": lambda: (
        decode_changes,
        GossipRecord(b"pb", RecordRevision(1, "n1").encode(), announced(100_000)),
    ),
    "placement": lambda: (
        decode_placement,
        PLACEMENT._replace(body=msgpack.packb([[], [[0]] * MANY, {}, [], [], [], 0])),
    ),
    "progress": lambda: (decode_progress, msgpack.packb({"copied": [*range(MANY)]})),
}


@pytest.mark.parametrize("case", CASES)
def test_oversized_lists_are_rejected_before_allocation(case):
    decode, sent = CASES[case]()
    tracemalloc.start()
    try:
        with pytest.raises(CodecError):
            decode(sent)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2**20
