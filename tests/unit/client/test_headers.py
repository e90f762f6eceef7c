"""Conversion between values and HTTP headers."""

import pytest

from dynamo.client.errors import BadAnswer
from dynamo.client.headers import headers_for_put, parse_context, parse_value
from dynamo.client.values import Context
from dynamo.core.values import Value
from dynamo.errors import BadRequest

EVERYTHING = Value(
    body=b"body",
    content_type='text/plain; charset="x"',
    content_encoding="gzip",
    meta=(("color", "Blue"), ("two-words", "a, b")),
    links=((b"people", b"a/b", b"friend"), (b"b", b"k,", b"t t")),
    indexes=(("age_int", "3"), ("age_int", "4"), ("name_bin", "x,y")),
)
LINES = {
    "content-type": 'text/plain; charset="x"',
    "content-encoding": "gzip",
    "x-riak-vclock": "AQI=",
    "x-riak-meta-color": "Blue",
    "x-riak-meta-two-words": "a, b",
    "x-riak-index-age_int": "3, 4",
    "x-riak-index-name_bin": "x,y",
    "link": (
        '</buckets/people/keys/a%2Fb>; riaktag="friend", </buckets/b/keys/k%2C>; riaktag="t%20t"'
    ),
}


def test_headers_for_put_includes_all_metadata() -> None:
    assert headers_for_put(EVERYTHING, Context(b"\1\2")) == LINES


def test_parse_value_reads_all_metadata() -> None:
    assert parse_value(LINES, b"body") == EVERYTHING
    assert parse_context(LINES) == Context(b"\1\2")


def test_bare_value_needs_only_content_type() -> None:
    assert headers_for_put(Value(body=b"", content_type="a/b"), None) == {"content-type": "a/b"}
    assert parse_value({"content-type": "a/b"}, b"") == Value(body=b"", content_type="a/b")
    assert parse_context({}) is None


def test_bucket_up_link_is_ignored() -> None:
    link = '</buckets/b/keys/k+1>; riaktag="t", </buckets/b>; rel="up"'
    value = parse_value({"content-type": "a/b", "link": link}, b"")
    assert value.links == ((b"b", b"k 1", b"t"),)


def test_last_modified_is_parsed() -> None:
    headers = {"content-type": "a/b", "last-modified": "Fri, 20 Nov 2026 06:32:13 GMT"}
    assert parse_value(headers, b"").modified_at_ms == 1795156333_000


def test_deleted_header_marks_tombstone() -> None:
    headers = {"x-riak-deleted": "true", "last-modified": "Fri, 20 Nov 2026 06:32:13 GMT"}
    assert parse_value(headers, b"") == Value(body=b"", modified_at_ms=1795156333_000, deleted=True)


@pytest.mark.parametrize(
    ("headers", "text"),
    [
        ({}, "Content-Type"),
        ({"content-type": "a/b", "last-modified": "yesterday"}, "Last-Modified"),
        ({"content-type": "a/b", "link": "nonsense"}, "Link"),
        ({"content-type": "a/b", "link": '</else/b/keys/k>; riaktag="t"'}, "Link"),
    ],
)
def test_malformed_header_raises_bad_answer(headers: dict[str, str], text: str) -> None:
    with pytest.raises(BadAnswer, match=text):
        parse_value(headers, b"")


def test_invalid_base64_context_raises_bad_answer() -> None:
    with pytest.raises(BadAnswer):
        parse_context({"x-riak-vclock": "%%%"})


@pytest.mark.parametrize(
    "value",
    [
        Value(body=b"", content_type="a/b\r\nX-Evil: 1"),
        Value(body=b"", meta=(("a", "b\0"),)),
        Value(body=b"", meta=(("a b", "c"),)),
        Value(body=b"", meta=(("a:", "c"),)),
        Value(body=b"", meta=(("a", "\udcff"),)),
        Value(body=b"", indexes=(("f\n", "1"),)),
    ],
)
def test_invalid_header_content_is_rejected(value: Value) -> None:
    with pytest.raises(BadRequest):
        headers_for_put(value, None)


@pytest.mark.parametrize("character", "\x01\x08\x0b\x1b\x1f\x7f")
def test_control_characters_other_than_tab_are_rejected(character) -> None:
    assert headers_for_put(Value(body=b"", meta=(("a", "b\tc"),)), None)
    with pytest.raises(BadRequest):
        headers_for_put(Value(body=b"", meta=(("a", character),)), None)
