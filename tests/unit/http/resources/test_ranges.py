"""A range returns the keys of a query with the results of a bulk get."""

import json
from base64 import b64encode
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from dynamo.api import ranges
from dynamo.api.bulk import BulkRequests
from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.core.users.permissions import Permission
from dynamo.errors import QuorumError
from dynamo.node.coverage import queries
from tests.support.http_client import serving_client
from tests.unit.http.authenticated import ADMIN, front_end

B = "/buckets/b"


async def store(client, key, value=b"v", path=B, **terms):
    headers = {f"X-Riak-Index-{field}": str(term) for field, term in terms.items()}
    headers["Content-Type"] = "application/json"
    assert (await client.ask("PUT", f"{path}/keys/{key}", headers, value)).status == 204


async def page_of(client, query, path=B):
    response = await client.get(f"{path}/bulk/range?{query}")
    assert response.status == 200, response.body
    return json.loads(response.body)


async def paged(client, query, path=B):
    pages = [await page_of(client, query, path)]
    while continuation := pages[-1].get("continuation"):
        pages.append(await page_of(client, f"{query}&continuation={quote(continuation)}", path))
    return ["".join(result["key"] for result in page["results"]) for page in pages]


def before_read(monkeypatch, action):
    """Run `action` once, between the next range's query and its reads."""
    get_many = BulkRequests.get_many

    async def delayed(*arguments, **named):
        monkeypatch.setattr(BulkRequests, "get_many", get_many)
        await action()
        return await get_many(*arguments, **named)

    monkeypatch.setattr(BulkRequests, "get_many", delayed)


@pytest.mark.parametrize("path", [B, "/types/multi/buckets/b", "/types/lww/buckets/b"])
@pytest.mark.parametrize("query", ["", "json=true"])
async def test_page_is_document_of_bulk_get(client, path, query):
    for key, value in [("b", b'{"n":1}'), ("a", b"1"), ("a", b"2"), ("c", b"3"), ("%FF", b"\xff")]:
        await store(client, key, value, path)
    await client.ask("DELETE", f"{path}/keys/c")
    keys = json.dumps({"keys": ["a", "b", {"key_base64": "/w=="}]}).encode()
    bulk = await client.ask("POST", f"{path}/bulk/get?{query}", {}, keys)
    assert await page_of(client, query, path) == json.loads(bulk.body)


@pytest.mark.parametrize(
    ("query", "pages"),
    [
        ("max_results=2", ["ab", "cd"]),
        ("max_results=3&reverse=true", ["dcb", "a"]),
        ("start=b&end=c&reverse=true", ["cb"]),
        ("start=c", ["cd"]),
        ("end=b&reverse=true&max_results=1", ["b", "a"]),
        ("prefix=b&max_results=all", ["b"]),
        ("prefix=&max_results=99999", ["abcd"]),
        ("prefix=x", [""]),
        ("prefix=b&start=a&end=d", ["b"]),
        ("prefix=b&start=b0", [""]),
        ("prefix=&start=b&end=c", ["bc"]),
        ("index=%24key&start=d", ["d"]),
        ("index=N_int", ["bcbad"]),
        ("index=n_int&start=-2&end=10&reverse=true&max_results=2", ["ab", "c"]),
        ("index=n_int&end=-2", ["bc"]),
        ("index=t_bin&prefix=x&reverse=true", ["dca"]),
        ("index=t_bin&start=x&end=x", ["a"]),
        ("index=t_bin&prefix=x&start=xa&reverse=true&max_results=1", ["d", "c"]),
        ("index=t_bin&prefix=x&end=xa", ["ac"]),
        ("index=t_bin&prefix=x&start=xa&end=xa", ["c"]),
    ],
)
async def test_bounds_direction_and_pages(client, query, pages):
    terms = {"a": (10, "x"), "b": ("9, -300", "y"), "c": (-2, "xa"), "d": (10**30, "xb")}
    for key, (number, text) in terms.items():
        await store(client, key, n_int=number, t_bin=text)
    assert await paged(client, query) == pages


async def test_binary_bounds_are_percent_encoded(client):
    for key in ("%FE", "%FF", "%FF%00", "%FF%FF"):
        await store(client, key)
    page = await page_of(client, "start=%FF&end=%FF%00&reverse=true")
    names = [b64encode(name).decode() for name in (b"\xff\0", b"\xff")]
    assert [result["key_base64"] for result in page["results"]] == names


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        ("prefix=a&start=b", "no key between start and end has this prefix"),
        ("start=b&end=a&reverse=true", "start is greater than end"),
        ("index=n_int&start=10&end=9", "start is greater than end"),
        ("index=n_int&prefix=1", "integer index"),
        ("index=n_int&end=x", "end must be an integer"),
        ("index=name", "_bin or _int"),
        ("index=", "_bin or _int"),
        ("reverse=yes", "reverse"),
        ("max_results=0", "max_results"),
        ("continuation=abc", "continuation"),
        ("r=9", "n value of 1"),
        ("pr=9", "n value of 1"),
        ("limit=5", "limit"),
    ],
)
async def test_invalid_input_is_rejected_with_its_cause(client, query, cause):
    response = await client.get(f"{B}/bulk/range?{query}")
    assert (response.status, cause in response.text) == (400, True), response.text


async def test_continuation_is_rejected_in_other_direction_or_index(client):
    for key in "ab":
        await store(client, key, t_bin=key, u_bin=key)
    forms = ["", "reverse=true", "index=t_bin", "index=u_bin", "index=t_bin&reverse=true"]
    for first in forms:
        token = quote((await page_of(client, f"{first}&max_results=1"))["continuation"])
        for second in forms:
            response = await client.get(f"{B}/bulk/range?{second}&continuation={token}")
            assert response.status == (200 if first == second else 400)


async def test_continuation_of_previous_release_is_valid(client):
    for key in "ab":
        await store(client, key)
    page = await page_of(client, "continuation=YUo-GRs=")
    assert [result["key"] for result in page["results"]] == ["b"]


async def test_pages_are_limited_in_bytes_and_always_advance(client):
    sizes = {"a": 1, "b": BYTES_MAX + 1, "c": BYTES_MAX // 3, "d": BYTES_MAX // 3}
    sizes |= {"e": BYTES_MAX // 2, "f": 1}
    for key, size in sizes.items():
        await store(client, key, b"x" * size)
    assert await paged(client, "") == ["a", "b", "cd", "ef"]
    [large] = (await page_of(client, "start=b"))["results"]
    assert len(large["values"][0]["value"]) == BYTES_MAX + 1


async def test_pages_of_long_keys_are_limited_in_bytes(client, monkeypatch):
    monkeypatch.setattr(ranges, "_ROWS_BYTES_MAX", 1)
    for key in "abc":
        await store(client, key)
    assert await paged(client, "") == ["ab", "c"]


async def test_keys_that_stop_matching_before_read_are_left_out(node, client, monkeypatch):
    for key in "abc":
        await store(client, key, path="/types/lww/buckets/b", t_bin="x")

    async def change():
        async with serving_client(node) as other:
            await other.ask("DELETE", "/types/lww/buckets/b/keys/a")
            await store(other, "b", path="/types/lww/buckets/b", t_bin="y")

    before_read(monkeypatch, change)
    query = "index=t_bin&start=x&end=x&max_results=2"
    assert await paged(client, query, "/types/lww/buckets/b") == ["", "c"]


@pytest.mark.parametrize(
    ("options", "key", "terms", "pages"),
    [
        ("", "a", "8", ["bca"]),
        ("", "c", "1", ["cab"]),
        ("", "a", "5, 7, 10", ["bac"]),
        ("", "a", "10", ["bc"]),
        ("reverse=true", "a", "5", ["cab"]),
        ("max_results=2", "b", "1", ["ba", "c"]),
        ("max_results=2", "a", "5", ["b", "ac"]),
        ("max_results=2&reverse=true", "c", "1", ["b", "ac"]),
    ],
)
async def test_key_whose_term_changes_before_read_moves_to_its_new_position(
    node, client, monkeypatch, options, key, terms, pages
):
    for name, term in {"a": 2, "b": 4, "c": 6}.items():
        await store(client, name, n_int=term)

    async def change():
        async with serving_client(node) as other:
            await store(other, key, n_int=terms)

    before_read(monkeypatch, change)
    assert await paged(client, f"index=n_int&start=0&end=9&{options}") == pages


async def test_key_that_cannot_be_read_stays_in_page(client, monkeypatch):
    for key in "abc":
        await store(client, key)
    get_many = BulkRequests.get_many

    async def degraded(*arguments, **named):
        _, b, c = await get_many(*arguments, **named)
        unconfirmed = replace(b, values=[], exists=False, is_from_stand_ins=True)
        return [QuorumError("R", needed=2, got=1, definite=True), unconfirmed, c]

    monkeypatch.setattr(BulkRequests, "get_many", degraded)
    page = await page_of(client, "")
    assert [result["status"] for result in page["results"]] == [503, 503, 200]
    assert page["failed"] == 2


async def test_exact_term_matches_both_encodings_in_reverse(client, monkeypatch):
    monkeypatch.setattr(queries, "ROWS_MAX", 2)
    latin = "caf\udce9"
    for key, terms in zip("abcde", [latin, "café", f"café, {latin}", latin, "café"], strict=True):
        await store(client, key, t_bin=terms)
    query = "index=t_bin&start=caf%C3%A9&end=caf%C3%A9&reverse=true&max_results=2"
    assert await paged(client, query) == ["ed", "cb", "a"]


async def test_range_requires_both_grants():
    async with front_end() as at:
        get, index = (Permission.GET,), (Permission.INDEX,)
        for grants, status in [([get], 403), ([index], 403), ([get, index], 200)]:
            assert await at.status("GET", f"{B}/bulk/range", await at.user(*grants)) == status


async def test_page_ends_at_rate_limit():
    async with front_end() as at:
        items = [{"key": f"{number:02}", "value": ""} for number in range(100)]
        await at.client.ask("POST", f"{B}/bulk/put", ADMIN, json.dumps({"keys": items}).encode())
        login = await at.user((Permission.GET,), (Permission.INDEX,), requests_per_s=3)
        page = json.loads((await at.client.ask("GET", f"{B}/bulk/range", login)).body)
    assert (page["failed"], "continuation" in page) == (0, True)
    assert 3 <= len(page["results"]) < 10


async def test_data_types_are_rendered_as_in_bulk_get(client):
    headers = {"Content-Type": "application/json"}
    await client.ask("PUT", "/admin/bucket-types/sets", headers, b'{"datatype":"set"}')
    await client.ask("POST", "/admin/bucket-types/sets/activate", body=b"")
    path = "/types/sets/buckets/b"
    await client.ask("POST", f"{path}/datatypes/k", headers, b'{"add":"x"}')
    bulk = await client.ask("POST", f"{path}/bulk/get?json=true", {}, b'{"keys":["k"]}')
    assert await page_of(client, "json=true&reverse=true", path) == json.loads(bulk.body)
    assert (await client.get("/types/none/buckets/b/bulk/range")).status == 404


async def test_consistent_bucket_has_ranges(client):
    headers = {"Content-Type": "application/json"}
    await client.ask("PUT", "/admin/bucket-types/strong", headers, b'{"consistent":true}')
    await client.ask("POST", "/admin/bucket-types/strong/activate", body=b"")
    for key in "ab":
        await store(client, key, path="/types/strong/buckets/b")
    assert await paged(client, "reverse=true", "/types/strong/buckets/b") == ["ba"]
