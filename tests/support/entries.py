"""Random JSON entries for `/versions`, and an update for each data type."""

from base64 import b64encode
from unittest.mock import patch

from dynamo.core.expiry.ttl import TTL_S_MAX

DATATYPE_UPDATES = {
    "counter": 5,
    "set": {"add_all": ["a", "b"]},
    "gset": {"add": "a"},
    "hll": {"add": "a"},
    "map": {"update": {"name_register": "ann"}},
}


def random_entry(rng):
    repeats = rng.choice([1, 1, 1, 500])  # a long value is stored compressed
    text = "".join(rng.choices('a"\\\n\0é😀', k=rng.randrange(6))) * repeats
    binary = b64encode(rng.randbytes(rng.randrange(6)) * repeats).decode()
    content_types = ["application/json", "text/plain; charset=ISO-8859-1", "application/riak_set"]
    optional = {
        "content_type": rng.choice(content_types),
        "content_encoding": "br",
        "meta": {f"name{number}": rng.choice(["ann", "é", "\udcff"]) for number in range(2)},
        "indexes": [["age_int", str(rng.randrange(99))], ["tag_bin", "a"], ["tag_bin", "é"]],
        "links": [["people", "a/b", "friend"]],
    }
    entry = rng.choice([{"value": text}, {"value_base64": binary}])
    entry |= dict(rng.sample(list(optional.items()), rng.randrange(len(optional) + 1)))
    if "value" in entry and "ISO" in entry.get("content_type", ""):  # `value` must be UTF-8
        entry["value_base64"] = b64encode(entry.pop("value").encode()).decode()
    return entry | rng.choice([{}, {"ttl_s": 0}, {"ttl_s": random_ttl_s(rng)}])


def random_ttl_s(rng):
    return rng.choice([rng.randrange(10**4, 10**6), TTL_S_MAX])


def as_in_earlier_releases():
    """Within this context, puts can store plain objects in buckets of data types."""
    return patch("dynamo.api.objects.puts.require_plain_writes_allowed")
