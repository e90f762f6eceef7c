"""A write with the context of a miss spares the values that were written after the read."""

from contextlib import aclosing, suppress

import pytest

from dynamo import JSON, BulkError, Client, ConditionFailed
from tests.support.http_client import serving
from tests.unit.http.nodes import running

POLICIES = {
    "default": None,
    "siblings": {"allow_mult": True},
    "latest": {"allow_mult": False},
    "last_write_wins": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
    "consistent": {"consistent": True},
    "type from the settings": "lww",
}


@pytest.fixture(params=POLICIES)
async def bucket(request):
    async with (
        running() as alone,
        serving(alone) as server,
        Client([f"http://127.0.0.1:{server.port}"]) as client,
    ):
        if (properties := POLICIES[request.param]) is None:
            yield client.bucket("b", codec=JSON)
        elif isinstance(properties, str):
            yield client.bucket("b", bucket_type=properties, codec=JSON)
        else:
            await client.ensure_bucket_type("t", properties)
            yield client.bucket("b", bucket_type="t", codec=JSON)


@pytest.mark.parametrize("was_deleted", [False, True])
async def test_delete_with_context_of_miss_removes_nothing(bucket, was_deleted):
    if was_deleted:
        await bucket.put("k", 0)
        await bucket.delete("k")
    async with aclosing(bucket.watch("k")) as changes:
        _, watched = await anext(changes)
    misses = [await bucket.get("k"), *await bucket.get_many(["k"]), watched]
    await bucket.put("k", 1, context=watched.context)
    for miss in misses:
        with suppress(ConditionFailed):  # in a consistent bucket
            await bucket.delete("k", context=miss.context)
        with suppress(BulkError):
            await bucket.delete_many([("k", miss.context)])
        assert (await bucket.get("k")).values == (1,)
    assert await bucket.delete("k")
    assert not await bucket.get("k")


async def test_delete_of_key_that_is_still_missing_succeeds(bucket):
    miss = await bucket.get("k")
    assert not await bucket.delete("k", context=miss.context)
    assert not await bucket.delete("k", if_match=miss)
    assert await bucket.delete_many([("k", miss.context)]) == [False]
