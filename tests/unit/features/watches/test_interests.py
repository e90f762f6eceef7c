"""The index and the query of a range select exactly the keys that its bounds describe."""

import random
from itertools import product

import pytest

from dynamo.core.ids import Bucket, encode_bucket
from dynamo.errors import BadRequest
from dynamo.features.watches.rules.interests import InterestIndex, range_interest

BUCKET = Bucket(b"default", b"b")
NAMES = [bytes(name) for size in range(4) for name in product(b"\0ab\xff", repeat=size)]


def selected(prefix=b"", start=b"", end=None):
    return [
        name
        for name in NAMES
        if name.startswith(prefix) and start <= name and (end is None or name <= end)
    ]


@pytest.mark.parametrize("seed", range(4))
def test_index_and_query_select_the_keys_within_the_bounds(seed):
    rng = random.Random(seed)
    index = InterestIndex()
    expected = {}
    for _ in range(100):
        given = rng.sample(["prefix", "start", "end"], rng.randint(1, 3))
        bounds = {name: rng.choice(NAMES)[: rng.randint(1, 3)] for name in given}
        names = selected(**bounds)
        if not names:
            with pytest.raises(BadRequest):
                range_interest(BUCKET, **bounds)
            continue
        interest = range_interest(BUCKET, **bounds)
        assert list(filter(interest.query(BUCKET).contains_row, NAMES)) == names
        if expected.pop(interest, None):
            index.remove(interest)
        else:
            index.add(interest, interest)
            expected[interest] = names
    for name in NAMES:
        including = [interest for interest, names in expected.items() if name in names]
        assert sorted(index.matching(encode_bucket(BUCKET) + name)) == sorted(including)


def test_scope_is_the_prefix_that_the_bounds_share():
    interest = range_interest(BUCKET, start=b"lobby/1", end=b"lobby/9")
    assert interest.scope == (encode_bucket(BUCKET) + b"lobby/", True)
