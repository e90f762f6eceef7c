import json
from urllib.parse import quote

import pytest

from dynamo.core.encoding.codec import index_entries
from dynamo.core.queries import rows
from dynamo.node.extensions.coverage import queries, query_answers

INDEX = "/buckets/b/index"


async def store(talk, key, path="/buckets/b", **terms):
    headers = {f"X-Riak-Index-{field}": str(term) for field, term in terms.items()}
    told = await talk.ask("PUT", f"{path}/keys/{key}", {"Content-Type": "a/b", **headers}, b"v")
    assert told.status == 204


async def said(talk, path):
    told = await talk.get(path)
    assert told.status == 200, told
    return json.loads(told.body)


async def paged(talk, path, size):
    pages = [await said(talk, f"{path}?max_results={size}")]
    while continuation := pages[-1].get("continuation"):
        pages.append(
            await said(talk, f"{path}?max_results={size}&continuation={quote(continuation)}")
        )
    return [page["keys"] for page in pages]


async def test_terms_are_found_in_their_order_and_a_full_page_has_a_continuation(talk):
    for key, age in {"a": 10, "b": "9, -300", "c": -2, "d": 10**30}.items():
        await store(talk, key, age_int=age, name_bin=key * 2)
    assert await said(talk, f"{INDEX}/AGE_int/+010?return_terms=true".replace("+", "%2B")) == {
        "keys": ["a"]
    }
    assert await said(talk, f"{INDEX}/age_int/-300/9?return_terms=TRUE") == {
        "results": [{"-300": "b"}, {"-2": "c"}, {"9": "b"}]
    }
    assert await paged(talk, f"{INDEX}/age_int/-2/{10**30}", 2) == [["c", "b"], ["a", "d"], []]
    assert await paged(talk, f"{INDEX}/$key/b/c", 3) == [["b", "c"]]
    assert await paged(talk, f"{INDEX}/%24bucket/_", 3) == [["a", "b", "c"], ["d"]]
    regex = await said(talk, f"{INDEX}/name_bin/a/z?term_regex=[bd]$&max_results=2")
    assert (regex["keys"], "continuation" in regex) == (["b", "d"], True)


async def test_a_key_is_found_under_the_terms_of_all_siblings_until_it_is_deleted(talk):
    bucket = "/types/multi/buckets/b"
    for user in ("ann", "bob"):
        await store(talk, "k", bucket, user_bin=user)
    assert await said(talk, f"{bucket}/index/user_bin/a/c") == {"keys": ["k", "k"]}
    assert await said(talk, f"{INDEX}/user_bin/a/c") == {"keys": []}
    await talk.ask("DELETE", f"{bucket}/keys/k")
    assert await said(talk, f"{bucket}/index/user_bin/a/c") == {"keys": []}


@pytest.mark.parametrize("length", [470, 485, 600])
async def test_long_keys_and_terms_come_in_order(talk, length):
    keys = sorted("k" * length + "abcdefgh"[n] * (1 + 5 * n % 30) for n in range(8))
    for key in keys:
        await store(talk, key, t_bin=key)
    for field in ("$key", "t_bin"):
        pages = await paged(talk, f"{INDEX}/{field}/{keys[1]}/{keys[6]}", 4)
        assert pages == [keys[1:5], keys[5:7]]


async def test_keys_that_cannot_be_ordered_are_refused_but_listed_by_prefix(talk, monkeypatch):
    monkeypatch.setattr(query_answers, "ALIKE_MAX", 2)
    keys = ["ka", *("k" * 600 + end for end in "abc")]
    for key in [*keys, "z"]:
        await store(talk, key)
    told = await talk.get(f"{INDEX}/$bucket/_")
    assert (told.status, "in order" in told.text) == (400, True)
    assert sorted((await said(talk, "/buckets/b/keys?keys=true&prefix=k"))["keys"]) == keys


async def test_a_stream_has_the_continuation_as_its_last_part(talk):
    await store(talk, "a", n_int=1)
    told = await talk.get(f"{INDEX}/n_int/1?stream=true&max_results=1")
    boundary = told.headers["content-type"].removeprefix("multipart/mixed;boundary=")
    before, *parts, end = told.text.split(f"\r\n--{boundary}")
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
async def test_a_malformed_query_is_told_its_cause(talk, path, text):
    told = await talk.get(f"{INDEX}/{path}")
    assert (told.status, told.text[: len(text)]) == (400, text)


async def test_a_dot_in_a_pattern_is_one_character(talk):
    await store(talk, "k", name_bin="José")
    assert await said(talk, f"{INDEX}/name_bin/A/Z?term_regex=^Jos.$") == {"keys": ["k"]}


@pytest.mark.parametrize("key_bytes", [1, 600])
async def test_the_terms_of_a_value_are_decoded_once_for_all_pages(talk, monkeypatch, key_bytes):
    keys, decoded = [letter * key_bytes for letter in "abc"], []
    for key in keys:
        await store(talk, key, n_int=", ".join(map(str, range(30))))
    monkeypatch.setattr(queries, "ROWS_MAX", 3)
    monkeypatch.setattr(rows, "index_entries", lambda one: decoded.append(1) or index_entries(one))
    assert await said(talk, f"{INDEX}/n_int/0/99") == {"keys": keys * 30}
    assert len(decoded) == len(keys)


async def test_a_flush_empties_a_whole_bucket_or_is_refused(talk):
    await store(talk, "a", age_int=1)
    assert (await talk.ask("POST", "/buckets/b/flush?prefix=x")).status == 400
    assert (await talk.ask("POST", "/types/none/buckets/b/flush")).status == 404
    assert await said(talk, "/buckets/b/count") == {"count": 1}
    assert (await talk.ask("POST", "/buckets/b/flush")).status == 204
    assert await said(talk, "/buckets/b/count") == {"count": 0}
    for key in "bc":
        await store(talk, key, age_int=1)
    assert await paged(talk, f"{INDEX}/age_int/1", 1) == [["b"], ["c"], []]
