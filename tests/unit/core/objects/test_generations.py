"""The generations of flushed buckets."""

from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.objects.generations import Generations
from dynamo.core.regions.facts import RegionFacts


def test_keys_may_be_dropped_only_once_their_flush_is_on_disk():
    generations, bucket = Generations(RegionFacts()), encode_bucket(Bucket(b"default", b"fruit"))
    fact = generations.apply(generations.after(generations.of(bucket)).to_fact())
    assert not generations.flushed_below(bucket)
    generations.stored(fact)
    assert generations.flushed_below(bucket)
