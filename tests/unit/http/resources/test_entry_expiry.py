"""An entry that is sent back keeps the key's current expiry, unless its TTL was edited."""

import json
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from dynamo.api.api import Api
from dynamo.core.cluster.levels import LEVEL_MIN
from tests.support.http_client import PLAIN, serving_client
from tests.unit.http.nodes import STARTED_AT_MS, running

TYPES = {"causal": "default", "siblings": "multi", "lww": "lww", "consistent": "one"}
FORMS = [(kind, form) for kind in TYPES for form in ("versions", "bulk")]
FORMS.append(("consistent", "transaction"))


class Bucket:
    """Reads and writes entries in one form, on a node whose clock only the test advances."""

    def __init__(self, client, clock, bucket_type, form):
        self.client = client
        self.clock = clock
        self.path = f"/types/{bucket_type}/buckets/b"
        self._bucket_type = bucket_type
        self._form = form

    async def ask(self, method, path, document):
        return await self.client.ask(method, path, PLAIN, json.dumps(document).encode())

    async def read(self, key="k"):
        """The key's only entry, with its context."""
        if self._form == "versions":
            found = json.loads((await self.client.get(f"{self.path}/keys/{key}/versions")).body)
        else:
            response = await self.ask("POST", f"{self.path}/bulk/get", {"keys": [key]})
            [found] = json.loads(response.body)["results"]
        [entry] = found.get("values") or [{}]
        return entry | {"context": found["context"]}

    async def write(self, entry, key="k"):
        """Returns whether the entry was stored."""
        if self._form == "versions":
            status = (await self.ask("PUT", f"{self.path}/keys/{key}/versions", entry)).status
        elif self._form == "bulk":
            body = {"keys": [entry | {"key": key}]}
            response = await self.ask("POST", f"{self.path}/bulk/put", body)
            status = json.loads(response.body)["results"][0]["status"]
        else:
            body = {"keys": [entry | {"type": self._bucket_type, "bucket": "b", "key": key}]}
            status = (await self.ask("POST", "/transactions", body)).status
        assert status in (200, 204, 412)
        return status != 412

    async def touch(self, ttl_s):
        touched = await self.client.ask("POST", f"{self.path}/keys/k/touch?ttl_s={ttl_s}", body=b"")
        assert touched.status == 204


@pytest.fixture(params=FORMS, ids="-".join)
async def bucket(request):
    kind, form = request.param
    clock = SimpleNamespace(now_ms=STARTED_AT_MS)
    async with running(wall_ms=lambda: clock.now_ms) as node, serving_client(node) as client:
        await node.bucket_types.create(b"one", {"consistent": True, "n_val": 1})
        await node.bucket_types.activate(b"one")
        yield Bucket(client, clock, TYPES[kind], form)


async def test_unedited_ttl_keeps_the_current_expiry(bucket):
    cases = [(30, None, 25), (30, 7200, 7195), (7200, 30, 25), (0, 30, 25), (30, 0, 0)]
    for fields in ({}, {"keep": ["indexes"]}):
        for first_s, touched_s, expected_s in cases:
            context = (await bucket.read())["context"]
            assert await bucket.write({"value": "old", "ttl_s": first_s, "context": context})
            entry = await bucket.read()
            if touched_s is not None:
                await bucket.touch(touched_s)
            bucket.clock.now_ms += 5000
            assert await bucket.write(entry | {"value": "new"} | fields)
            stored = await bucket.read()
            assert (stored["value"], stored["ttl_s"]) == ("new", expected_s)


async def test_edited_ttl_replaces_a_touch(bucket):
    assert await bucket.write({"value": "old", "ttl_s": 30})
    for edited_s in (29.999, 60, 0, 10):
        entry = await bucket.read()
        await bucket.touch(7200)
        bucket.clock.now_ms += 5000
        assert await bucket.write(entry | {"ttl_s": edited_s})
        assert (await bucket.read())["ttl_s"] == edited_s


async def test_entry_takes_its_ttl_to_another_key(bucket):
    assert await bucket.write({"value": "session", "ttl_s": 30})
    assert await bucket.write({"value": "permanent"}, "existing")
    for key in ("existing", "missing"):
        context = (await bucket.read(key))["context"]
        assert await bucket.write(await bucket.read() | {"context": context}, key)
        assert (await bucket.read(key))["ttl_s"] == 30


async def test_entry_does_not_revive_an_expired_key(bucket):
    assert await bucket.write({"value": "old", "ttl_s": 30})
    entry = await bucket.read()
    bucket.clock.now_ms += 31_000
    assert not await bucket.write(entry)
    assert "value" not in await bucket.read()


@pytest.mark.parametrize("bucket", [("siblings", "versions"), ("causal", "bulk")], indirect=True)
async def test_entry_is_stored_with_its_ttl_after_a_concurrent_delete(bucket):
    assert await bucket.write({"value": "old", "ttl_s": 30})
    entry = await bucket.read()
    assert (await bucket.client.ask("DELETE", f"{bucket.path}/keys/k")).status == 204
    assert await bucket.write(entry)
    found = json.loads((await bucket.client.get(f"{bucket.path}/keys/k/versions")).body)
    assert [value["ttl_s"] for value in found["values"] if "value" in value] == [30]


async def test_entry_has_no_field_that_the_previous_release_rejects(bucket):
    assert await bucket.write({"value": "old"})
    with patch.object(Api, "level", LEVEL_MIN):
        assert "ttl_tag" not in await bucket.read()


@pytest.mark.parametrize("bucket", [("siblings", "versions"), ("siblings", "bulk")], indirect=True)
@pytest.mark.parametrize(("touched_s", "expected_s"), [(None, 23), (7200, 7195)])
async def test_sibling_keeps_its_own_current_expiry(bucket, touched_s, expected_s):
    for ttl_s in (30, 0):
        assert await bucket.write({"value": str(ttl_s), "ttl_s": ttl_s, "context": ""})
        bucket.clock.now_ms += 1000
    found = json.loads((await bucket.client.get(f"{bucket.path}/keys/k/versions")).body)
    expiring, _ = sorted(found["values"], key=lambda entry: entry["modified_at_ms"])
    if touched_s is not None:
        await bucket.touch(touched_s)
    bucket.clock.now_ms += 5000
    assert await bucket.write(expiring | {"context": found["context"]})
    assert (await bucket.read())["ttl_s"] == expected_s
