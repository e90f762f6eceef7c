"""Incremental parsing of streamed listings."""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.client.errors import BadAnswer, Unavailable
from dynamo.client.listing import ListingParser

STREAM = '{"keys":["a","b}{"]}{"keys":["\\u00e9","ü\\"]}"]} \n{"keys":[]}'.encode()
KEYS = ["a", "b}{", "é", 'ü"]}']


@settings(deadline=None)
@given(st.lists(st.integers(0, len(STREAM)), max_size=8))
def test_parser_accepts_any_chunk_boundaries(cuts: list[int]) -> None:
    listing = ListingParser("keys")
    edges = [0, *sorted(cuts), len(STREAM)]
    names = [
        name for start, end in itertools.pairwise(edges) for name in listing.feed(STREAM[start:end])
    ]
    assert names == KEYS
    assert listing.finished


def test_listing_is_unfinished_without_terminator() -> None:
    listing = ListingParser("keys")
    assert list(listing.feed(b'{"keys":["a"]}')) == ["a"]
    assert not listing.finished


def test_names_are_yielded_before_error() -> None:
    names = ListingParser("keys").feed(b'{"keys":["a"]}{"error":"timeout"}')
    assert next(names) == "a"
    with pytest.raises(Unavailable):
        next(names)


@pytest.mark.parametrize(
    "body",
    [
        b'["a"]}',
        b"<html>}",
        b'{"keys":{}}',
        b'{"keys":[1]}',
        b'{"buckets":["a"]}',
        b"\xff\xff",
    ],
)
def test_malformed_listing_is_rejected(body: bytes) -> None:
    with pytest.raises(BadAnswer):
        list(ListingParser("keys").feed(body))


def test_oversized_object_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.client.listing._OBJECT_CHARACTERS_MAX", 100)
    listing = ListingParser("keys")
    assert list(listing.feed(b'{"keys":["' + b"a" * 90)) == []
    with pytest.raises(BadAnswer):
        list(listing.feed(b"a"))


def test_deeply_nested_listing_is_rejected():
    with pytest.raises(BadAnswer):
        list(ListingParser("keys").feed(b'{"keys":' + b"[" * 10**6 + b"}"))
