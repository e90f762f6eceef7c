"""A read-modify-write helper keeps a value's expiry and attributes, unless its caller sets them."""

import asyncio
from dataclasses import replace
from operator import attrgetter
from random import Random

import pytest

from dynamo import JSON, BadRequest, Client, Codec, Put, QuorumError, Value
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
        await bucket.put("k", 6, context=(await bucket.get("k")).context)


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
    assert one.requests[-1].query["sloppy_condition"] == "false"


STORED_BY_EARLIER_RELEASE = Value(
    body=b"1",
    content_type="application/json",
    meta=(("latin", "\udce9"), ("padded", " x ")),
    indexes=(("name_bin", "Smith, John"), ("padded_bin", " x "), ("team_bin", "red")),
    links=((b"b", b"other", b"tag"),),
    modified_at_ms=1,
)
PASSING_ON = Codec(lambda value: value[0], lambda value: [value])


@pytest.mark.parametrize("resolve", [None, max])
@pytest.mark.parametrize(
    ("codec", "change"),
    [
        (JSON, increment),
        (None, lambda _: b"2"),
        (None, lambda value: replace(value, body=b"2")),
        (PASSING_ON, lambda held: [replace(held[0], body=b"2")]),
    ],
    ids=["json", "bytes", "value", "custom"],
)
async def test_attributes_that_headers_would_alter_survive_update(client, codec, change, resolve):
    await client.bucket("b").put_many([Put("k", STORED_BY_EARLIER_RELEASE)])
    bucket = client.bucket("b", resolve=resolve, **({"codec": codec} if codec else {}))
    await bucket.update("k", change, indexes={"team_bin": []})
    [found] = await client.bucket("b").get_many(["k"])
    stored = found.value
    assert (stored.body, stored.links) == (b"2", STORED_BY_EARLIER_RELEASE.links)
    assert sorted(stored.meta) == sorted(STORED_BY_EARLIER_RELEASE.meta)
    assert sorted(stored.indexes) == sorted(STORED_BY_EARLIER_RELEASE.indexes[:2])


async def test_returned_value_replaces_attributes_but_keeps_expiry(client):
    bucket = client.bucket("b")
    await bucket.put_many([Put("k", STORED_BY_EARLIER_RELEASE, ttl_s=100)])
    await bucket.update("k", lambda _: Value(body=b"2", meta=(("new", "x"),)))
    found = await bucket.get("k")
    assert (found.value.meta, found.value.indexes, found.value.links) == ((("new", "x"),), (), ())
    assert found.ttl_s == pytest.approx(100, abs=20)


async def test_updates_that_share_a_write_each_change_their_index_fields(url):
    async with Client([url]) as client:
        bucket = client.bucket("b", codec=JSON, resolve=max)
        await bucket.put("k", 0, indexes={"a_bin": "old", "b_bin": "old", "c_bin": "old"})
        changes = [None, {"a_bin": []}, {"b_bin": "new"}, None]
        await asyncio.gather(*(bucket.update("k", increment, indexes=one) for one in changes))
        [stored] = (await bucket.get("k")).siblings
    assert (stored.body, sorted(stored.indexes)) == (b"4", [("b_bin", "new"), ("c_bin", "old")])


@pytest.mark.parametrize("resolve", [None, max])
@pytest.mark.parametrize("ttl_s", [9000, 50])
async def test_update_respects_a_touch_that_follows_its_read(client, monkeypatch, resolve, ttl_s):
    bucket = client.bucket("b", codec=JSON, resolve=resolve)
    await bucket.put("k", 1, ttl_s=100)
    get = bucket.get

    async def get_and_touch(key, **options):
        monkeypatch.undo()
        found = await get(key, **options)
        await bucket.touch(key, ttl_s=ttl_s)
        return found

    monkeypatch.setattr(bucket, "get", get_and_touch)
    await bucket.update("k", increment)
    found = await bucket.get("k")
    assert (found.value, found.ttl_s) == (2, pytest.approx(ttl_s, abs=20))


async def test_merging_update_starts_over_if_key_has_too_many_siblings(bucket, monkeypatch):
    get = bucket.get

    async def get_and_fill(key, **options):
        monkeypatch.undo()
        missing = await get(key, **options)
        await bucket.put_many([Put(key, number, missing.context) for number in range(100)])
        return missing

    monkeypatch.setattr(bucket, "get", get_and_fill)
    assert await bucket.update("k", increment) == 100
    assert (await bucket.get("k")).values == (100,)


async def test_merging_update_writes_the_terms_that_its_codec_derives(client, monkeypatch):
    codec = Codec(
        lambda name: Value(body=name, indexes=(("name_bin", name.decode()),)), attrgetter("body")
    )
    bucket = client.bucket("b", codec=codec, resolve=max)
    await bucket.put("k", b"ann")
    get = bucket.get

    async def get_and_rename(key, **options):
        monkeypatch.undo()
        found = await get(key, **options)
        await bucket.put(key, b"bob")
        return found

    monkeypatch.setattr(bucket, "get", get_and_rename)
    await bucket.update("k", lambda name: name)
    terms = {one.body: one.indexes[0][1] for one in (await bucket.get("k")).siblings}
    assert terms == {b"ann": "ann", b"bob": "bob"}
