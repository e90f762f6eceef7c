"""The generations of flushed buckets."""

from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.objects.generations import GenerationRegistry
from dynamo.core.regions.gossip_records import RegionGossipRecords


def test_keys_are_droppable_only_after_flush_is_durable():
    generations, bucket = (
        GenerationRegistry(RegionGossipRecords(), {}),
        encode_bucket(Bucket(b"default", b"fruit")),
    )
    record = generations.apply(
        generations.next_generation(generations.current_generation(bucket)).to_gossip_record()
    )
    assert not generations.first_unflushed_generation(bucket)
    generations.record_gossip_record_on_disk(record)
    assert generations.first_unflushed_generation(bucket)
