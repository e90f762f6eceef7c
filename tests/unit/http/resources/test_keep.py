"""The `keep` parameter, and the index terms that each form of a put accepts."""

import json
from urllib.parse import quote

import pytest

from tests.support.http_client import PLAIN

BUCKET = "/buckets/b"
KEY = f"{BUCKET}/keys/k"
OLD = {
    "value": "old",
    "ttl_s": 600,
    "meta": {"a": "1", "b": "2"},
    "indexes": [["x_bin", "1"], ["y_bin", "2"]],
    "links": [["b", "other", "tag"]],
}
FORMS = ["plain", "versions", "bulk", "versions entry", "bulk entry"]


async def put(client, form, keep=None, **fields):
    """Returns the status of the write."""
    entry = {"value": "new", **fields}
    query = ""
    if keep is not None and form.endswith("entry"):
        entry["keep"] = keep
        query = "?keep=links"  # the entry overrides it
    elif keep is not None:
        query = f"?keep={quote(','.join(keep))}"
    if form == "plain":
        headers = {f"X-Riak-Index-{field}": terms for field, terms in fields.get("indexes", ())}
        return (await client.ask("PUT", KEY + query, PLAIN | headers, b"new")).status
    if form.startswith("versions"):
        body = json.dumps(entry).encode()
        return (await client.ask("PUT", f"{KEY}/versions{query}", PLAIN, body)).status
    body = json.dumps({"keys": [entry | {"key": "k"}]}).encode()
    response = await client.ask("POST", f"{BUCKET}/bulk/put{query}", PLAIN, body)
    if response.status != 200:
        return response.status
    return json.loads(response.body)["results"][0]["status"]


async def stored(client):
    [entry] = json.loads((await client.get(f"{KEY}/versions")).body)["values"]
    return entry


@pytest.mark.parametrize("form", FORMS)
async def test_put_keeps_what_it_lists(client, form):
    await put(client, "versions", **OLD)
    assert await put(client, form, ["all", "-indexes.Y_bin", "-metadata.a"]) < 300
    entry = await stored(client)
    assert (entry["value"], entry["meta"], entry["links"]) == ("new", {"b": "2"}, OLD["links"])
    assert (entry["indexes"], entry["ttl_s"]) == ([["x_bin", "1"]], pytest.approx(600, abs=60))
    assert await put(client, form, ["metadata"]) < 300
    entry = await stored(client)
    assert (entry.keys() & {"meta", "indexes", "links"}, entry["ttl_s"]) == ({"meta"}, 0)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("keep", [[""], ["everything"], ["all", "-links.x"], ["", "ttl"]])
async def test_invalid_keep_is_rejected(client, form, keep):
    await put(client, "versions", **OLD)
    assert await put(client, form, keep) == 400
    assert (await stored(client))["value"] == "old"


@pytest.mark.parametrize("form", FORMS[:3])
@pytest.mark.parametrize("term", ["a,b", "a b", "a,", "", "a,\u3000b"])
async def test_valid_term_is_stored_unchanged(client, form, term):
    assert await put(client, form, indexes=[["t_bin", term]]) < 300
    assert (await stored(client))["indexes"] == [["t_bin", term]]


@pytest.mark.parametrize("form", FORMS[:3])
@pytest.mark.parametrize("term", ["a , b", "a,  b"])
async def test_term_that_a_header_would_alter_is_rejected(client, form, term):
    assert await put(client, form, indexes=[["t_bin", term]]) == 400


async def test_stored_term_survives_when_its_entry_is_sent_back(client):
    indexes = [["t_bin", "Smith, John"]]
    assert await put(client, "versions", indexes=indexes) == 400
    assert await put(client, "versions", indexes=indexes, modified_at_ms=1) == 200
    assert (await stored(client))["indexes"] == indexes


async def test_header_shows_an_empty_term_among_others(client):
    await put(client, "versions", indexes=[["t_bin", "a"], ["t_bin", ""]])
    assert (await client.get(KEY)).headers["x-riak-index-t_bin"] == ", a"


async def test_put_with_an_unknown_sloppy_condition_is_rejected(client):
    headers = PLAIN | {"If-None-Match": "*"}
    response = await client.ask("PUT", f"{KEY}?sloppy_condition=with_siblings", headers, b"new")
    assert response.status == 400
    assert (await client.get(KEY)).status == 404
