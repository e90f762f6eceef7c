"""Requests for many keys: against a real node, and against nodes that fail."""

import json
from contextlib import asynccontextmanager

import msgspec
import pytest

from dynamo import (
    JSON,
    BulkError,
    Client,
    ConditionFailed,
    Conflict,
    Put,
    QuorumError,
    Session,
    Value,
)
from dynamo.client.bulk import pages
from dynamo.client.errors import Refused
from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.errors import BadRequest
from tests.support.http_client import serving
from tests.unit.client.scripted import hangs_up, node, says
from tests.unit.http.nodes import running

STORED = {"status": 204}
UNMET = {
    "code": "quorum-not-met",
    "status": 503,
    "error": "W-value unsatisfied: 1/2",
    "definite": True,
}
IN_DOUBT = {**UNMET, "definite": False, "acks": 1}


def answers(*results):
    return says(200, json.dumps({"failed": 0, "results": results}).encode())


def keys_sent(to):
    return [[item["key"] for item in json.loads(body)["keys"]] for body in to.bodies]


@asynccontextmanager
async def real():
    async with (
        running() as alone,
        serving(alone) as server,
        Client([f"http://127.0.0.1:{server.port}"]) as client,
    ):
        yield client


@pytest.fixture
def pages_of_two(monkeypatch):
    monkeypatch.setattr(pages, "KEYS_MAX", 2)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(("text", "charset"), [("привет", "utf-16le"), ("Ã©", "latin-1")])
async def test_put_many_does_not_warn_about_a_correct_charset(text, charset):
    value = Value(body=text.encode(charset), content_type=f"text/plain; charset={charset}")
    async with real() as client:
        await client.bucket("b").put_many({"k": value})
        assert (await client.bucket("b").get("k")).value.body == value.body


async def test_put_get_and_delete_many(pages_of_two):
    async with real() as client:
        bucket = client.bucket("b", codec=JSON)
        await bucket.put_many({f"k{number}": {"n": number} for number in range(5)})
        found = await bucket.get_many(f"k{number}" for number in (4, 9, 0))
        assert [one.value for one in found] == [{"n": 4}, None, {"n": 0}]
        assert await bucket.delete_many(["k1", "k9", ("k4", found[0].context)]) == [1, 0, 1]
        assert await bucket.get_many([]) == []


@pytest.mark.parametrize(
    "listing", [lambda bucket: bucket.list_keys(), lambda bucket: bucket.query("user_bin", "ann")]
)
async def test_bulk_methods_accept_async_listings(pages_of_two, listing):
    async with real() as client:
        bucket, copy = client.bucket("b", codec=JSON), client.bucket("copy", codec=JSON)
        keys = ["a/b %41", "é", b"\xff"]
        await bucket.put_many(Put(key, 1, indexes={"user_bin": "ann"}) for key in keys)
        await copy.put_many((key, one.value) async for key, one in bucket.get_each(listing(bucket)))
        assert [one.value for one in await copy.get_many(listing(bucket))] == [1, 1, 1]
        assert await bucket.delete_many(listing(bucket)) == [True] * 3


async def test_nothing_is_deleted_if_async_listing_fails(pages_of_two):
    async def listing():
        for key in "abc":
            yield key
        raise OSError

    async with node(hangs_up) as one, Client([one.url]) as client:
        with pytest.raises(OSError):
            await client.bucket("b").delete_many(listing())
    assert not one.requests


async def test_get_many_matches_single_reads():
    value = Value(body=b"\xff", meta=(("a", "é"),), links=((b"b", b"\xfe", b"t"),))
    async with real() as client:
        bucket = client.bucket("b", bucket_type="multi")
        await bucket.put_many([Put(b"\xff", value, ttl_s=60), ("two", b"1"), ("two", b"2")])
        one, two = await bucket.get_many([b"\xff", "two"])
        assert [one, two] == [await bucket.get(b"\xff"), await bucket.get("two")]
        assert (one.ttl_s, one.value.meta) == (60, value.meta)
        with pytest.raises(Conflict):
            _ = two.value
        await bucket.put_many([Put("two", b"3", two.context)])
        assert (await bucket.get("two")).value.body == b"3"


async def test_oversized_batches_are_split():
    sizes = {"a": BYTES_MAX // 2, "large": BYTES_MAX + 1, "b": BYTES_MAX // 2, "c": 1}
    async with real() as client:
        await client.bucket("b").put_many({key: b"x" * size for key, size in sizes.items()})
        found = await client.bucket("b").get_many(sizes)
    assert [len(one.value.body) for one in found] == [*sizes.values()]


async def test_batch_size_shrinks_after_full_response():
    missing, left_out = {"status": 404}, {"status": 413, "error": "full", "definite": True}
    script = answers(missing, *[left_out] * 6), answers(*[missing] * 2), answers(*[missing] * 4)
    async with node(*script) as one, Client([one.url]) as client:
        assert len(await client.bucket("b").get_many([*"abcdefg"])) == 7
    assert [*map("".join, keys_sent(one))] == ["abcdefg", "bc", "defg"]


async def test_invalid_item_does_not_hide_other_results():
    async with real() as client:
        bucket = client.bucket("b")
        with pytest.raises(BulkError) as failed:
            await bucket.put_many([("", b"v"), ("a", b"v"), ("b", "text"), "c"])
        assert ([*failed.value.errors], failed.value.definite) == ([0, 2, 3], False)
        with pytest.raises(BulkError) as failed:
            await bucket.get_many([5, "a"])
        assert (failed.value.results[1].value.body, failed.value.definite) == (b"v", True)


async def test_error_affecting_whole_request_is_not_wrapped_in_bulk_error():
    async with real() as client:
        with pytest.raises(Refused):
            await client.bucket("b", bucket_type="none").get_many(["a"])
        with pytest.raises(BadRequest):
            await client.bucket("b").delete_many("abc")
        with pytest.raises(BadRequest):
            await client.bucket("b").get_many(["a"], session=Session())


async def test_only_definitely_failed_writes_fail_over():
    async with (
        node(answers(STORED, UNMET, IN_DOUBT)) as one,
        node(answers(STORED)) as two,
        Client([one.url, two.url]) as client,
    ):
        with pytest.raises(BulkError) as failed:
            await client.bucket("b").put_many(dict.fromkeys("abc", b""))
    assert (keys_sent(one), keys_sent(two)) == ([["a", "b", "c"]], [["b"]])
    [(index, error)] = failed.value.errors.items()
    assert (index, type(error), error.definite, error.acks) == (2, QuorumError, False, 1)


async def test_bulk_write_failure_after_disconnect_is_definite_only_for_unsent_keys(pages_of_two):
    async with node(answers(STORED, STORED), hangs_up) as one, Client([one.url]) as client:
        with pytest.raises(BulkError) as failed:
            await client.bucket("b").put_many(dict.fromkeys("abcde", b""))
    assert {at: e.definite for at, e in failed.value.errors.items()} == {2: 0, 3: 0, 4: 1}
    assert len(one.requests) == 2


async def test_lost_read_fails_over():
    async with (
        node(hangs_up) as one,
        node(answers({"status": 404, "primaries": 0})) as two,
        Client([one.url, two.url]) as client,
    ):
        [found] = await client.bucket("b").get_many(["a"], allow_partial=True)
    assert (found.value, found.reached_primary) == (None, False)


async def test_unknown_path_fails_a_bulk_write_definitely():
    async with node(says(404, Content_Type="text/html")) as one, Client([one.url]) as client:
        with pytest.raises(Refused) as failed:
            await client.bucket("b").put_many({"a": b""})
    assert (failed.value.status, failed.value.definite) == (404, True)


@pytest.mark.parametrize("siblings", [1, 2])
async def test_serialized_bulk_etag_is_a_valid_condition(siblings):
    async with real() as client:
        bucket = client.bucket("b")
        await bucket.set_properties({"allow_mult": True})
        for number in range(siblings):
            await bucket.put("k", b"%d" % number)
        [found] = await bucket.get_many(["k"])
        etag = msgspec.json.decode(msgspec.json.encode(found.etag))
        assert etag == (await bucket.get("k")).etag
        await bucket.delete("k", if_match=etag)
        with pytest.raises(ConditionFailed):
            await bucket.put("k", b"again", if_match=etag)


async def test_bulk_result_without_an_etag_is_rejected_as_a_condition():
    without_etag = answers({"key": "k", "status": 200, "values": [{"value": "v"}]})
    async with node(without_etag) as one, Client([one.url]) as client:
        [found] = await client.bucket("b").get_many(["k"])
        with pytest.raises(BadRequest, match="without an ETag"):
            await client.bucket("b").put("k", b"new", if_match=found.etag)
