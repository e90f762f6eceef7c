import base64
import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from multidict import CIMultiDict

from dynamo.core.encoding.codec import encode_context
from dynamo.core.ids import Actor
from dynamo.errors import BadRequest
from dynamo.http.paths import PathNames, PathStyle
from dynamo.http.value_headers import (
    context_of,
    indexes_of,
    is_media_type,
    links_of,
    parse_value_headers,
)

HERE = PathNames(bucket=b"b", key=b"k")
A_COUNT = (
    " query parameter must be an integer or one of the following words: 'one', 'quorum' or 'all'"
)
A_FLAG = " query parameter must be true or false"


# -- contexts ------------------------------------------------------------------------------------


def test_context_header_round_trip():
    context = {Actor(b"actor__a"): 3}
    text = base64.b64encode(encode_context(context)).decode()
    assert context_of(CIMultiDict({"x-riak-vclock": text})) == context
    assert context_of(CIMultiDict()) is None


@pytest.mark.parametrize("text", ["", "not!base64", "AAAA", "é", "QUJD\udcff", "A"])
def test_invalid_context_is_rejected(text):
    with pytest.raises(BadRequest):
        context_of(CIMultiDict({"X-Riak-Vclock": text}))


# -- values --------------------------------------------------------------------------------------


def test_value_is_built_from_headers():
    headers = CIMultiDict(
        [
            ("Content-Type", "ignored here"),
            ("Content-Encoding", "gzip"),
            ("X-Riak-Meta-Color", "Blue"),
            ("x-riak-meta-color", "red, green"),
            ("X-RIAK-META-Empty", ""),
            ("X-Riak-Meta-", "no name"),
            ("X-Riak-Index-Age_int", "5, 07"),
            ("x-riak-index-age_INT", "5"),
            ("x-riak-index-name_bin", "Zed, yy,z"),
            ("X-Riak-ClientId", "abc"),
            ("Link", '</buckets/b>; rel="up", </buckets/x%2Cy/keys/a+b>; riaktag="t%20u"'),
            ("link", '</riak/b/c>;riaktag="!@#%^&*)"'),
        ]
    )
    value = parse_value_headers(headers, "text/plain;charset=x")
    assert value.content_type == "text/plain; charset=x"
    assert value.content_encoding == "gzip"
    assert value.meta == (("color", "Blue, red, green"), ("empty", ""), ("", "no name"))
    assert value.indexes == (
        ("age_int", "5"),
        ("age_int", "7"),
        ("name_bin", "Zed"),
        ("name_bin", "yy,z"),
    )
    links = links_of([value.link_line], HERE)
    assert links == ((b"x,y", b"a b", b"t u"), (b"b", b"c", b"!@#%^&*)"))


@pytest.mark.parametrize(
    ("lines", "text"),
    [
        ({"f": "1"}, "Unknown field type for field: 'f'."),
        ({"f_txt": "1"}, "Unknown field type for field: 'f_txt'."),
        ({"f_int": ""}, "Could not parse field 'f_int', value ''."),
        ({"f_int": "5,7"}, "Could not parse field 'f_int', value '5,7'."),
        ({"f_int": "5, x"}, "Could not parse field 'f_int', value 'x'."),
        ({"f_int": "5, ٣"}, "Could not parse field 'f_int', value '٣'."),
        (
            {"f": "1", "g_int": "x"},
            "Unknown field type for field: 'f'.\nCould not parse field 'g_int', value 'x'.",
        ),
    ],
)
def test_index_errors_match_riak(lines, text):
    with pytest.raises(BadRequest) as caught:
        indexes_of(lines)
    assert str(caught.value) == text


def test_integer_terms_are_normalized_and_sorted():
    assert [term for _, term in indexes_of({"f_int": "10, 9, +9, 009, -3"})] == ["-3", "9", "10"]


@pytest.mark.parametrize(
    "line",
    [
        "garbage",
        '<http://example.com/>; rel="next"',
        '</buckets/b/keys/k>; rel="next"',
        '</buckets/b/keys/k>; riaktag=""',
        "</buckets/b/keys/k>",
        '</buckets/other>; rel="up"',
        '</buckets/b/keys/a,b>; riaktag="t"',
        '</types/t/buckets/b/keys/k>; riaktag="t"',
        '</buckets/b/keys/k>; riaktag="t" x',
    ],
)
def test_invalid_link_error_follows_path_style(line):
    with pytest.raises(BadRequest) as caught:
        links_of([line], HERE)
    assert str(caught.value) == (
        'Invalid Link header. Links must be of the form\n</buckets/BUCKET/keys/KEY>; riaktag="TAG"'
    )
    with pytest.raises(BadRequest, match="\n</riak/BUCKET/KEY>; riaktag="):
        links_of([line], replace(HERE, style=PathStyle.OLD))


def test_empty_link_headers_are_accepted():
    assert links_of(["", " , "], HERE) == ()


def test_three_hundred_links_fit_into_a_line():
    line = ", ".join(f'</buckets/bucket/keys/key{i:03}>; riaktag="friend"' for i in range(300))
    assert 14_000 < len(line) < 64 * 1024
    assert len(links_of([line], HERE)) == 300


@given(line=st.text(alphabet='</>;"= abrkeysuctiglp%,', max_size=60))
def test_arbitrary_link_header_is_parsed_or_rejected(line):
    with contextlib.suppress(BadRequest):
        links_of([line], HERE)


@pytest.mark.parametrize("text", ["a/b", "text/plain; charset=x", "a/b;c/d", "Text/X-y+z ;q"])
def test_valid_media_types(text):
    assert is_media_type(text)


@pytest.mark.parametrize("text", ["", "text", "text/", "/plain", "a/b/c", ";a/b", "text; a/b"])
def test_invalid_media_types(text):
    assert not is_media_type(text)


def test_error_for_many_invalid_terms_is_bounded():
    with pytest.raises(BadRequest) as refused:
        indexes_of({"a" * 1000 + "_int": "a, " * 1000})
    assert len(str(refused.value)) < 20_000


def test_long_field_name_counts_toward_size_limit_for_each_term():
    terms = ", ".join(map(str, range(4096)))
    assert len(indexes_of({"a" * 252 + "_bin": terms})) == 4096
    with pytest.raises(BadRequest, match="shorter"):
        indexes_of({"a" * 10_000 + "_int": terms})
