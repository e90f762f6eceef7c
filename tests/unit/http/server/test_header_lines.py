"""Headers that come in several lines are one list, whatever reads them."""

import pytest

K = "/buckets/b/keys/k"


async def read(talk, *lines):
    """A value, asked for with these header lines; TAG is its tag."""
    await talk.put(K, b"value")
    tag = (await talk.get(K)).headers["etag"]
    return await talk.ask("GET", K, [(name, text.replace("TAG", tag)) for name, text in lines])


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
async def test_lines_of_one_name_are_one_list(talk, lines, status):
    assert (await read(talk, *lines)).status == status


async def test_gzip_may_be_named_in_the_second_line(talk):
    told = await read(talk, ("Accept-Encoding", "br"), ("Accept-Encoding", "gzip"))
    assert told.headers["content-encoding"] == "gzip"


async def test_two_contexts_are_none(talk):
    await talk.put(K)
    context = (await talk.get(K)).headers["x-riak-vclock"]
    told = await talk.ask(
        "PUT",
        K,
        [
            ("Content-Type", "text/plain"),
            ("X-Riak-Vclock", context),
            ("X-Riak-Vclock", context),
        ],
        b"x",
    )
    assert told.status == 400


async def test_metadata_and_links_in_several_lines_come_back_in_one(talk):
    await talk.ask(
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
    told = await talk.get(K)
    assert told.headers["x-riak-meta-m"] == "1, 2, 3"
    assert told.headers["link"].endswith(
        '</buckets/b/keys/x>; riaktag="t", </buckets/b/keys/y>; riaktag="u"'
    )


async def test_equal_headers_are_judged_anew_for_another_bucket(talk):
    up = '</buckets/b>; rel="up"'
    assert (await talk.put(K, Link=up)).status == 204
    assert (await talk.put("/buckets/other/keys/k", Link=up)).status == 400


async def test_a_context_is_not_kept_for_a_request_with_the_same_other_headers(talk):
    assert (await talk.put(K, X_Riak_Vclock="none")).status == 400
    assert (await talk.put(K)).status == 204
