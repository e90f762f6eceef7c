"""An entry that is read and sent back changes nothing, whatever the properties of its bucket.

One node with a manual clock shows that the expiry is kept exactly. `tests/simulation/round_trips/`
adds replicas, siblings, index queries and settings.
"""

import json
import random
from uuid import UUID

import pytest
from msgspec import Raw

from dynamo.core.bulk.transfers import RedisWrite, RedisWriteBatch
from dynamo.features.dumps.rules.contents import encode
from tests.search import sized
from tests.simulation.round_trips.crossed import FEATURE
from tests.simulation.support.crossing import PROPERTIES
from tests.support.entries import DATATYPE_UPDATES, random_entry, random_ttl_s
from tests.support.http_client import serving_client
from tests.unit.http.nodes import STARTED_AT_MS, running

ROUND_TRIPS = 100
JSON = {"Content-Type": "application/json"}
CACHE = "/types/multi/buckets/cache"
REDIS = "/types/redis/buckets/0"

OBJECT_TYPES = {
    "siblings": {},
    "latest": {"allow_mult": False},
    "lww": {"last_write_wins": True, "allow_mult": False, "dvv_enabled": False},
    "consistent": {"consistent": True},
}


class Clock:
    """A wall clock that only the test advances."""

    def __init__(self):
        self.now_ms = STARTED_AT_MS

    def __call__(self):
        return self.now_ms


async def send(client, method, path, document, headers=()):
    return await client.ask(method, path, JSON | dict(headers), json.dumps(document).encode())


async def read(client, bucket):
    """The only entry of the key `k`, and its context."""
    document = json.loads((await client.get(f"{bucket}/keys/k/versions")).body)
    [entry] = document["values"]
    return entry, document["context"]


async def put_version(client, bucket, entry, query=""):
    """Returns the error's text, or None if the entry was stored."""
    response = await send(client, "PUT", f"{bucket}/keys/k/versions{query}", entry)
    assert response.status in (200, 400), response.text
    return json.loads(response.body).get("error")


async def put_in_bulk(client, bucket, entry, query=""):
    """Like `put_version`, but with a bulk request."""
    body = {"keys": [entry | {"key": "k"}]}
    response = await send(client, "POST", f"{bucket}/bulk/put{query}", body)
    [result] = json.loads(response.body)["results"]
    assert result["status"] in (204, 400), result
    return result.get("error")


WRITERS = [put_version, put_in_bulk]


def random_properties(rng, kind):
    properties = {"n_val": 1}
    properties |= OBJECT_TYPES.get(kind, {"datatype": kind})
    if rng.random() < 0.8:
        properties["ttl_s"] = random_ttl_s(rng)
    if rng.random() < 0.7:
        properties["ttl_jitter"] = rng.uniform(0, 0.9)
    return FEATURE.draw(rng, properties, among=PROPERTIES - {"consistent", "datatype"}).properties


async def observe(client, bucket, clock):
    """What reads of the key return, with the instant of expiry instead of the time that is left."""
    entry, _ = await read(client, bucket)
    del entry["modified_at_ms"], entry["ttl_tag"]
    if entry["ttl_s"]:
        entry["expires_at_ms"] = clock.now_ms + round(1000 * entry.pop("ttl_s"))
    as_datatype = await client.get(f"{bucket}/datatypes/k")
    if as_datatype.status == 200:
        entry["datatype"] = json.loads(as_datatype.body)["value"]
    return entry


@pytest.mark.parametrize("seed", range(sized(1, thorough=10)))
@pytest.mark.parametrize("kind", [*OBJECT_TYPES, *DATATYPE_UPDATES])
async def test_round_trips_never_change_what_a_read_returns(kind, seed):
    rng = random.Random(f"{kind} {seed}")
    clock = Clock()
    async with running(wall_ms=clock) as node, serving_client(node) as client:
        for number in range(12 if kind in OBJECT_TYPES else 2):
            name = f"type{number}"
            await node.bucket_types.create(name.encode(), random_properties(rng, kind))
            await node.bucket_types.activate(name.encode())
            bucket = f"/types/{name}/buckets/b"
            given = {}
            if kind in OBJECT_TYPES:
                given = random_entry(rng)
                assert await put_version(client, bucket, given | {"context": ""}) is None
            else:
                path = f"{bucket}/datatypes/k{rng.choice(['', '?ttl_s=0'])}"
                assert (await send(client, "POST", path, DATATYPE_UPDATES[kind])).status == 204
            before = await observe(client, bucket, clock)
            assert given.keys() - before.keys() <= {"value", "value_base64", "ttl_s"}
            # One bucket shows that errors do not add up, and the others add variety.
            for _ in range(ROUND_TRIPS if number == 0 else sized(2, thorough=ROUND_TRIPS)):
                clock.now_ms += rng.randrange(1, 50)
                entry, context = await read(client, bucket)
                error = await rng.choice(WRITERS)(client, bucket, entry | {"context": context})
                assert await observe(client, bucket, clock) == before
                if kind in OBJECT_TYPES:
                    assert error is None
                else:
                    assert "/datatypes" in error


@pytest.fixture
async def cache(client):
    """A bucket in which a new value expires after 500 to 1,500 s."""
    props = {"props": {"ttl_s": 1000, "ttl_jitter": 0.5}}
    assert (await send(client, "PUT", f"{CACHE}/props", props)).status == 204


@pytest.mark.usefixtures("cache")
@pytest.mark.parametrize("write", WRITERS)
@pytest.mark.parametrize(
    ("fields", "query", "expected_s", "has_jitter"),
    [
        ({}, "", 1000, True),
        ({"modified_at_ms": 0}, "", 1000, True),  # the zero value of a typed client
        ({"ttl_s": 60}, "", 60, True),
        ({"modified_at_ms": 1}, "", 1000, True),
        ({"modified_at_ms": 1}, "?ttl_jitter=0", 1000, False),
        ({"modified_at_ms": 1, "ttl_s": 0}, "", 0, False),
        ({"modified_at_ms": 1}, "?ttl_s=60", 60, True),
        ({"modified_at_ms": 1, "ttl_s": 60}, "", 60, False),
        ({"modified_at_ms": 1, "ttl_s": 60}, "?ttl_s=9000", 60, False),
        ({"modified_at_ms": 1, "ttl_s": 60}, "?ttl_jitter=0.5", 60, True),
        ({"modified_at_ms": 1.795e21, "ttl_s": 60}, "", 60, False),
        ({"modified_at_ms": 1795000000000.0, "ttl_s": 60}, "", 60, False),
    ],
)
async def test_bucket_defaults_apply_only_to_entries_without_a_ttl(
    client, write, fields, query, expected_s, has_jitter
):
    assert await write(client, CACHE, {"value": "permanent", "ttl_s": 0}) is None
    _, context = await read(client, CACHE)
    assert await write(client, CACHE, {"value": "x", "context": context} | fields, query) is None
    entry, _ = await read(client, CACHE)
    if has_jitter:
        assert 0 < abs(entry["ttl_s"] - expected_s) <= expected_s / 2
    else:
        assert entry.get("ttl_s") == expected_s


@pytest.mark.usefixtures("cache")
@pytest.mark.parametrize("write", WRITERS)
async def test_removing_the_ttl_of_an_entry_that_expires_renews_the_default(client, write):
    assert await write(client, CACHE, {"value": "x", "ttl_s": 60}) is None
    entry, context = await read(client, CACHE)
    del entry["ttl_s"]
    assert await write(client, CACHE, entry | {"context": context}) is None
    renewed, _ = await read(client, CACHE)
    assert 500 <= renewed["ttl_s"] <= 1500


@pytest.mark.usefixtures("cache")
@pytest.mark.parametrize("write", WRITERS)
async def test_permanent_entry_stays_permanent_in_another_bucket(client, write):
    origin = "/types/multi/buckets/origin"
    assert await write(client, origin, {"value": "x"}) is None
    entry, _ = await read(client, origin)
    assert await write(client, CACHE, entry) is None
    copy, _ = await read(client, CACHE)
    assert copy["ttl_s"] == 0


@pytest.mark.parametrize("write", WRITERS)
async def test_permanent_entry_is_rejected_with_a_ttl_in_the_query(client, write):
    entry = {"value": "x", "ttl_s": 0, "modified_at_ms": 1}
    assert "remove one" in await write(client, CACHE, entry, "?ttl_s=60")


@pytest.mark.parametrize("write", WRITERS)
@pytest.mark.parametrize("ttl_s", [-1, 0.0001, STARTED_AT_MS // 1000])
async def test_entry_that_is_sent_back_needs_a_valid_ttl(client, write, ttl_s):
    assert "ttl_s" in await write(client, CACHE, {"value": "", "modified_at_ms": 1, "ttl_s": ttl_s})


async def test_retry_of_a_permanent_entry_succeeds_after_a_write_with_the_default_ttl(node, client):
    await node.bucket_types.create(b"one", {"consistent": True, "n_val": 1, "ttl_s": 1000})
    await node.bucket_types.activate(b"one")
    bucket = "/types/one/buckets/b"
    assert await put_version(client, bucket, {"value": "permanent", "ttl_s": 0}) is None
    entry, context = await read(client, bucket)
    key = str(UUID(int=node.cluster_ms() << 80 | 7 << 76 | 2 << 62))

    async def attempt(number):
        headers = {"Idempotency-Key": key, "X-Dynamo-Attempt": str(number)}
        body = entry | {"context": context}
        return (await send(client, "PUT", f"{bucket}/keys/k/versions", body, headers)).status

    assert await attempt(1) == 200
    stored, later_context = await read(client, bucket)
    assert stored["ttl_s"] == 0
    assert await put_version(client, bucket, {"value": "later", "context": later_context}) is None
    later = await read(client, bucket)
    assert await attempt(2) == 200
    assert await read(client, bucket) == later


@pytest.mark.parametrize("write", WRITERS)
@pytest.mark.parametrize("value", [b"text", [b"a"]], ids=["string", "set"])
async def test_redis_value_is_not_replaced_by_its_entry(client, write, value):
    batch = RedisWriteBatch([(b"k", Raw(encode(RedisWrite(value))))])
    stored = await client.ask("POST", f"{REDIS}/redis", {}, encode(batch))
    assert json.loads(stored.body)["failed"] == 0
    entry, context = await read(client, REDIS)
    assert "Redis" in await write(client, REDIS, entry | {"context": context})
    assert await read(client, REDIS) == (entry, context)


@pytest.mark.parametrize("write", WRITERS)
async def test_redis_database_stores_a_plain_object_only_on_request(client, write):
    assert "as_object" in await write(client, REDIS, {"value": "x"})
    assert await write(client, REDIS, {"value": "x"}, "?as_object=true") is None


@pytest.fixture(params=["/types/counters/buckets/b/datatypes/k", "/buckets/old/counters/k"])
async def counter(client, request):
    """The path of a counter with the value 5, and its path as an object."""
    await send(client, "PUT", "/buckets/old/props", {"props": {"allow_mult": True}})
    assert (await send(client, "POST", request.param, 5)).status == 204
    return request.param, request.param.rsplit("/", 2)[0] + "/keys/k"


@pytest.mark.parametrize("is_sent_back", [False, True])
@pytest.mark.parametrize("header", ["", "X-Riak-Vclock", "If-Match"])
async def test_put_never_changes_a_counter(client, counter, header, is_sent_back):
    typed, plain = counter
    before = await client.get(typed)
    found = await client.get(plain)
    headers = {"Content-Type": found.headers["content-type"] if is_sent_back else "text/plain"}
    if header:
        headers[header] = found.headers["etag" if header == "If-Match" else "x-riak-vclock"]
    response = await client.ask("PUT", plain, headers, found.body)
    assert response.status == 400
    assert "/" + typed.split("/")[-2] in response.text
    assert (await client.get(typed)).body == before.body
    assert (await send(client, "POST", typed, 1)).status == 204


async def test_put_can_follow_the_delete_of_a_counter(client):
    await send(client, "PUT", "/buckets/old/props", {"props": {"allow_mult": True}})
    assert (await send(client, "POST", "/buckets/old/counters/k", 5)).status == 204
    assert (await client.ask("DELETE", "/buckets/old/keys/k", {}, b"")).status == 204
    assert (await send(client, "PUT", "/buckets/old/keys/k", "plain")).status == 204
