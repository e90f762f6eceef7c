"""The generations of flushed buckets."""

from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.objects.generations import GenerationRegistry
from dynamo.core.regions.facts import RegionFacts


def test_keys_are_droppable_only_after_flush_is_durable():
    generations, bucket = (
        GenerationRegistry(RegionFacts(), {}),
        encode_bucket(Bucket(b"default", b"fruit")),
    )
    fact = generations.apply(
        generations.next_generation(generations.current_generation(bucket)).to_fact()
    )
    assert not generations.first_unflushed_generation(bucket)
    generations.record_fact_on_disk(fact)
    assert generations.first_unflushed_generation(bucket)
