"""A read-modify-write helper keeps a value's expiry and attributes, unless its caller sets them."""

import asyncio
from random import Random

import pytest

from dynamo import JSON, BadRequest, Client, QuorumError, Value
from dynamo.commands import key_requests
from dynamo.commands.key_requests import KeyTarget
from tests.support.http_client import serving
from tests.unit.client.scripted import STORED, node, says
from tests.unit.http.nodes import running

DEFAULT_TTL_S = 500


@pytest.fixture
async def url():
    async with running() as alone, serving(alone) as server:
        yield f"http://127.0.0.1:{server.port}"


@pytest.fixture
async def client(url):
    async with Client([url], queue_updates=False) as client:
        yield client


@pytest.fixture
async def bucket(client):
    bucket = client.bucket("b", codec=JSON, resolve=max)
    await bucket.set_properties({"ttl_s": DEFAULT_TTL_S})
    return bucket


def increment(count):
    return (count or 0) + 1


@pytest.mark.parametrize("helper", ["update", "command"])
async def test_merge_keeps_latest_expiry_and_all_attributes(url, bucket, helper):
    random = Random(0)
    for key in map(str, range(12)):
        ttls_s = random.choices([0, 100, 9000], k=random.randint(1, 3))
        missing = await bucket.get(key)
        for number, ttl_s in enumerate(ttls_s):
            value = Value(body=b"1", content_type="a/b+json", meta=((f"m{number}", "x"),))
            indexes = {"n_int": number}
            await bucket.put(key, value, context=missing.context, ttl_s=ttl_s, indexes=indexes)
        if helper == "update":
            await bucket.update(key, increment)
        else:
            target = KeyTarget(urls=[url], bucket_type="default", bucket="b", key=key, timeout_s=5)
            context = str((await bucket.get(key)).context)
            await key_requests.put(
                target, b"2", content_type="c/d", keeps_attributes=True, context=context, w=None
            )
        found = await bucket.get(key)
        [merged] = found.siblings
        assert (merged.body, merged.content_type) == (b"2", "a/b+json")
        assert len(merged.meta) == len(merged.indexes) == len(ttls_s)
        assert found.ttl_s == (None if 0 in ttls_s else pytest.approx(max(ttls_s), abs=20))


@pytest.mark.parametrize(
    ("options", "new_s", "existing_s"),
    [
        ({}, DEFAULT_TTL_S, 100),
        ({"ttl_s": 9000}, 9000, 9000),
        ({"ttl_s": 0}, None, None),
        ({"ttl_s": 9000, "keep_ttl": True}, 9000, 100),
        ({"keep_ttl": False}, DEFAULT_TTL_S, DEFAULT_TTL_S),
    ],
)
async def test_update_changes_expiry_only_if_asked(bucket, options, new_s, existing_s):
    await bucket.put("existing", 1, ttl_s=100)
    for key, expected_s in {"new": new_s, "existing": existing_s}.items():
        await bucket.update(key, increment, **options)
        assert (await bucket.get(key)).ttl_s == pytest.approx(expected_s, abs=20)


@pytest.mark.parametrize("policy", [{"allow_mult": False}, {"last_write_wins": True}])
async def test_racing_updates_lose_nothing_if_resolver_is_never_called(bucket, policy):
    await bucket.set_properties(policy)
    await asyncio.gather(*(bucket.update("k", increment) for _ in range(5)))
    assert (await bucket.get("k")).value == 5
    with pytest.raises(BadRequest, match="resolver"):
        await bucket.update("k", increment, conditional=False)


async def test_update_that_finds_nothing_on_stand_ins_does_not_report_success():
    unknown = says(404, X_Dynamo_Error="not-found", X_Dynamo_Primaries="0")
    with_siblings = says(200, b'{"props": {"allow_mult": true}}')
    async with node(unknown, with_siblings) as one, Client([one.url]) as client:
        with pytest.raises(QuorumError) as failed:
            await client.bucket("b", codec=JSON).update("k", lambda old: old and old + 1)
    assert failed.value.definite


async def test_condition_that_replaces_an_unused_resolver_is_not_sloppy():
    missing = says(404, X_Dynamo_Error="not-found")
    without_siblings = says(200, b'{"props": {"allow_mult": false}}')
    async with node(missing, without_siblings, STORED) as one, Client([one.url]) as client:
        await client.bucket("b", codec=JSON, resolve=max).update("k", increment)
    assert one.requests[-1].headers["If-None-Match"] == "*"
    assert one.requests[-1].query["sloppy_condition"] == "with_siblings"
