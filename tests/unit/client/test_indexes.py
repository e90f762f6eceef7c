"""Index entries and queries, against a node in this process."""

import pytest

from dynamo import JSON, Client, Put
from dynamo.client import indexes
from dynamo.errors import BadRequest
from tests.support.http_client import serving
from tests.unit.client import scripted
from tests.unit.http.nodes import running


@pytest.fixture
async def bucket():
    async with (
        running() as node,
        serving(node) as server,
        Client([f"http://127.0.0.1:{server.port}"], direct=False) as client,
    ):
        yield client.bucket("b", codec=JSON)


async def test_index_entries_survive_update_and_are_paginated(bucket, monkeypatch):
    monkeypatch.setattr(indexes, "PAGE_RESULTS", 2)
    await bucket.put("a/1", {}, indexes={"User_bin": "ann+ä/b", "n_int": [10, -1]})
    await bucket.put_many([Put(b"a/\xff", {}, indexes={"n_int": 9}), Put("b", {})])
    await bucket.update("a/1", lambda _: {"theme": "dark"})
    await bucket.update("b", lambda _: {}, indexes={"n_int": 11})
    assert [key async for key in bucket.query("user_bin", "ann+ä/b")] == ["a/1"]
    assert [key async for key in bucket.query("n_int", -1, 11)] == ["a/1", "a/\udcff", "a/1", "b"]
    first = await bucket.query_page("n_int", 0, 99, size=2)
    rest = await bucket.query_page("n_int", 0, 99, continuation=first.continuation)
    assert (first.terms, rest) == ([9, 10], (["b"], [11], None))
    assert [key async for key in bucket.query("$key", "a/1", "b")] == ["a/1", "a/\udcff", "b"]
    assert [key async for key in bucket.list_keys(prefix=b"a/\xff")] == ["a/\udcff"]
    await bucket.update("a/1", lambda old: old, indexes={"n_int": []})
    assert (await bucket.get("a/1")).siblings[0].indexes == (("user_bin", "ann+ä/b"),)


@pytest.mark.parametrize(
    "wrong",
    [{"user": "a"}, {"n_int": 1.5}, {"n_int": "x"}, {"t_bin": None}, {"t_bin": "a, b"}, ["t_bin"]],
)
async def test_invalid_index_entry_is_rejected_before_sending(wrong):
    async with scripted.node(scripted.STORED) as one, Client([one.url]) as client:
        with pytest.raises(BadRequest):
            await client.bucket("b").put("k", b"", indexes=wrong)


@pytest.mark.parametrize("r", [9, "most"])
async def test_query_rejects_invalid_quorum(bucket, r):
    with pytest.raises(BadRequest, match="400"):
        await bucket.query_page("n_int", 1, r=r, allow_partial=True)


async def test_latin_1_term_is_still_found_after_update(bucket):
    await bucket.put_many([Put("k", 1, indexes={"word_bin": "caf\udce9"})])
    await bucket.update("k", lambda old: old + 1)
    for term in ("café", "caf\udce9"):
        assert [key async for key in bucket.query("word_bin", term)] == ["k"]
