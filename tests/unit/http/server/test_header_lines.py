"""Repeated header lines are treated as one comma-separated list."""

import pytest

K = "/buckets/b/keys/k"


async def read(client, *lines):
    """A value, asked for with these header lines; TAG is its tag."""
    await client.put(K, b"value")
    tag = (await client.get(K)).headers["etag"]
    return await client.ask("GET", K, [(name, text.replace("TAG", tag)) for name, text in lines])


@pytest.mark.parametrize(
    ("lines", "status"),
    [
        ([("Accept", "image/png"), ("Accept", "text/plain")], 200),
        ([("Accept", "image/png"), ("accept", "text/html")], 406),
        ([("If-None-Match", '"other"'), ("If-None-Match", "TAG")], 304),
        ([("If-None-Match", "TAG"), ("If-None-Match", '"other"')], 304),
        ([("If-Match", '"other"'), ("If-Match", '"another"')], 412),
        ([("If-Match", '"other"'), ("If-Match", "TAG")], 200),
    ],
)
async def test_repeated_header_lines_form_one_list(client, lines, status):
    assert (await read(client, *lines)).status == status


async def test_gzip_in_second_accept_encoding_line(client):
    response = await read(client, ("Accept-Encoding", "br"), ("Accept-Encoding", "gzip"))
    assert response.headers["content-encoding"] == "gzip"


async def test_duplicate_vclock_header_is_rejected(client):
    await client.put(K)
    context = (await client.get(K)).headers["x-riak-vclock"]
    response = await client.ask(
        "PUT",
        K,
        [
            ("Content-Type", "text/plain"),
            ("X-Riak-Vclock", context),
            ("X-Riak-Vclock", context),
        ],
        b"x",
    )
    assert response.status == 400


async def test_repeated_metadata_and_link_lines_are_joined(client):
    await client.ask(
        "PUT",
        K,
        [
            ("Content-Type", "text/plain"),
            ("X-Riak-Meta-M", "1"),
            ("Link", '</buckets/b/keys/x>; riaktag="t"'),
            ("x-riak-meta-m", "2"),
            ("X-Riak-Meta-M", "3"),
            ("Link", '</buckets/b/keys/y>; riaktag="u"'),
        ],
        b"x",
    )
    response = await client.get(K)
    assert response.headers["x-riak-meta-m"] == "1, 2, 3"
    assert response.headers["link"].endswith(
        '</buckets/b/keys/x>; riaktag="t", </buckets/b/keys/y>; riaktag="u"'
    )


async def test_repeated_headers_are_validated_again_for_another_bucket(client):
    up = '</buckets/b>; rel="up"'
    assert (await client.put(K, Link=up)).status == 204
    assert (await client.put("/buckets/other/keys/k", Link=up)).status == 400


async def test_context_is_not_cached_with_other_headers(client):
    assert (await client.put(K, X_Riak_Vclock="none")).status == 400
    assert (await client.put(K)).status == 204
