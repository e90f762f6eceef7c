import json
from urllib.parse import quote

import pytest

from dynamo.core.encoding.codec import index_entries
from dynamo.core.queries import rows
from dynamo.node.coverage import queries, query_answers

INDEX = "/buckets/b/index"


async def store(client, key, path="/buckets/b", **terms):
    headers = {f"X-Riak-Index-{field}": str(term) for field, term in terms.items()}
    response = await client.ask(
        "PUT", f"{path}/keys/{key}", {"Content-Type": "a/b", **headers}, b"v"
    )
    assert response.status == 204


async def get_json(client, path):
    response = await client.get(path)
    assert response.status == 200, response
    return json.loads(response.body)


async def paged(client, path, size):
    pages = [await get_json(client, f"{path}?max_results={size}")]
    while continuation := pages[-1].get("continuation"):
        pages.append(
            await get_json(client, f"{path}?max_results={size}&continuation={quote(continuation)}")
        )
    return [page["keys"] for page in pages]


@pytest.mark.parametrize("r", ["9", "most", "%0d%0a"])
async def test_invalid_quorum_is_rejected(client, r):
    await store(client, "k", age_int=1)
    response = await client.get(f"{INDEX}/age_int/1?r={r}")
    assert response.status == 400


async def test_results_are_ordered_by_term_and_paginated(client):
    for key, age in {"a": 10, "b": "9, -300", "c": -2, "d": 10**30}.items():
        await store(client, key, age_int=age, name_bin=key * 2)
    assert await get_json(
        client, f"{INDEX}/AGE_int/+010?return_terms=true".replace("+", "%2B")
    ) == {"keys": ["a"]}
    assert await get_json(client, f"{INDEX}/age_int/-300/9?return_terms=TRUE") == {
        "results": [{"-300": "b"}, {"-2": "c"}, {"9": "b"}]
    }
    assert await paged(client, f"{INDEX}/age_int/-2/{10**30}", 2) == [["c", "b"], ["a", "d"], []]
    assert await paged(client, f"{INDEX}/$key/b/c", 3) == [["b", "c"]]
    assert await paged(client, f"{INDEX}/%24bucket/_", 3) == [["a", "b", "c"], ["d"]]
    regex = await get_json(client, f"{INDEX}/name_bin/a/z?term_regex=[bd]$&max_results=2")
    assert (regex["keys"], "continuation" in regex) == (["b", "d"], True)


async def test_key_is_indexed_under_all_siblings_until_deleted(client):
    bucket = "/types/multi/buckets/b"
    for user in ("ann", "bob"):
        await store(client, "k", bucket, user_bin=user)
    assert await get_json(client, f"{bucket}/index/user_bin/a/c") == {"keys": ["k", "k"]}
    assert await get_json(client, f"{INDEX}/user_bin/a/c") == {"keys": []}
    await client.ask("DELETE", f"{bucket}/keys/k")
    assert await get_json(client, f"{bucket}/index/user_bin/a/c") == {"keys": []}


@pytest.mark.parametrize("length", [470, 485, 600])
async def test_long_keys_and_terms_are_ordered(client, length):
    keys = sorted("k" * length + "abcdefgh"[n] * (1 + 5 * n % 30) for n in range(8))
    for key in keys:
        await store(client, key, t_bin=key)
    for field in ("$key", "t_bin"):
        pages = await paged(client, f"{INDEX}/{field}/{keys[1]}/{keys[6]}", 4)
        assert pages == [keys[1:5], keys[5:7]]


async def test_unorderable_keys_fail_query_but_are_listed_by_prefix(client, monkeypatch):
    monkeypatch.setattr(query_answers, "ALIKE_MAX", 2)
    keys = ["ka", *("k" * 600 + end for end in "abc")]
    for key in [*keys, "z"]:
        await store(client, key)
    response = await client.get(f"{INDEX}/$bucket/_")
    assert (response.status, "cannot sort" in response.text) == (400, True)
    assert sorted((await get_json(client, "/buckets/b/keys?keys=true&prefix=k"))["keys"]) == keys


async def test_stream_ends_with_continuation(client):
    await store(client, "a", n_int=1)
    response = await client.get(f"{INDEX}/n_int/1?stream=true&max_results=1")
    boundary = response.headers["content-type"].removeprefix("multipart/mixed;boundary=")
    before, *parts, end = response.text.split(f"\r\n--{boundary}")
    keys, last = (json.loads(part.partition("\r\n\r\n")[2]) for part in parts)
    assert (before, keys, [*last], end) == ("", {"keys": ["a"]}, ["continuation"], "--\r\n")


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("age/1", 'Invalid query: {unknown_field_type,<<"age">>}\n'),
        ("n_int/1/x", 'Invalid query: {field_parsing_failed,{<<"n_int">>,<<"x">>}}\n'),
        ("n_int/1?max_results=-1", 'Invalid "max_results". -1 is not a positive integer'),
        ("n_int/1?return_terms=x", 'Invalid "return_terms". "x" is not a boolean'),
        ("n_int/1?timeout=-1", 'Bad timeout value "-1". Must be a non-negative integer\n'),
        ("n_int/1?continuation=YWJjZGVmZ2g=", 'Invalid "continuation"'),
        ("n_int/1?continuation=%FF", 'Invalid "continuation"'),
        ("n_int/1/2?term_regex=1", "Can not use term regular expressions on integer queries"),
        ("t_bin/a/b?term_regex=(%FF", "Invalid term regular expression"),
        ("t_bin/a/b?term_regex=a{999}b{999}", "Invalid term regular expression"),
    ],
)
async def test_malformed_query_error_names_cause(client, path, text):
    response = await client.get(f"{INDEX}/{path}")
    assert (response.status, response.text[: len(text)]) == (400, text)


async def test_regex_dot_matches_multibyte_character(client):
    await store(client, "k", name_bin="José")
    assert await get_json(client, f"{INDEX}/name_bin/A/Z?term_regex=^Jos.$") == {"keys": ["k"]}


@pytest.mark.parametrize("key_bytes", [1, 600])
async def test_terms_are_decoded_once_across_pages(client, monkeypatch, key_bytes):
    keys, decoded = [letter * key_bytes for letter in "abc"], []
    for key in keys:
        await store(client, key, n_int=", ".join(map(str, range(30))))
    monkeypatch.setattr(queries, "ROWS_MAX", 3)
    monkeypatch.setattr(rows, "index_entries", lambda one: decoded.append(1) or index_entries(one))
    assert await get_json(client, f"{INDEX}/n_int/0/99") == {"keys": keys * 30}
    assert len(decoded) == len(keys)


async def test_flush_empties_bucket_and_rejects_prefix(client):
    await store(client, "a", age_int=1)
    assert (await client.ask("POST", "/buckets/b/flush?prefix=x")).status == 400
    assert (await client.ask("POST", "/types/none/buckets/b/flush")).status == 404
    assert await get_json(client, "/buckets/b/count") == {"count": 1}
    assert (await client.ask("POST", "/buckets/b/flush")).status == 204
    assert await get_json(client, "/buckets/b/count") == {"count": 0}
    for key in "bc":
        await store(client, key, age_int=1)
    assert await paged(client, f"{INDEX}/age_int/1", 1) == [["b"], ["c"], []]


@pytest.mark.parametrize("term", ["caf%C3%A9", "caf%E9"])
async def test_exact_query_matches_utf_8_and_latin_1(client, monkeypatch, term):
    monkeypatch.setattr(queries, "ROWS_MAX", 2)
    latin = "caf\udce9"
    stored = [latin, "café", f"café, {latin}", latin, "café", "caf?", "cafÃ©"]
    for key, terms in zip("abcdefg", stored, strict=True):
        await store(client, key, word_bin=terms)
    path = f"{INDEX}/word_bin"
    assert await get_json(client, f"{path}/{term}") == {"keys": [*"abcde"]}
    assert await paged(client, f"{path}/{term}", 2) == [["a", "b"], ["c", "d"], ["e"]]
    assert await get_json(client, f"{path}/{quote('cafÃ©')}") == {"keys": ["g"]}
    assert await get_json(client, f"{path}/{quote('caf€')}") == {"keys": []}
    assert (await client.get("/buckets/b/keys/a")).headers["x-riak-index-word_bin"] == latin
