"""Names and options in the request line."""

from urllib.parse import unquote_to_bytes

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.client.paths import (
    bucket_path,
    key_path,
    key_report_path,
    name_bytes,
    query_text,
)
from dynamo.core.ids import Bucket, Key
from dynamo.errors import BadRequest


def test_default_type_uses_untyped_path() -> None:
    assert key_path(Key(b"default", b"b", b"k")) == "/buckets/b/keys/k"
    assert bucket_path(Bucket(b"default", b"b")) == "/buckets/b"


def test_custom_type_uses_typed_path() -> None:
    assert key_path(Key(b"multi", b"b", b"k")) == "/types/multi/buckets/b/keys/k"


def test_report_path_always_includes_type() -> None:
    path = key_report_path("locate", Key(b"default", b"b", b"a/b"))
    assert path == "/admin/locate/types/default/buckets/b/keys/a%2Fb"


def test_names_are_percent_encoded() -> None:
    assert (
        key_path(Key(b"default", b"a b", b"a/b+\xc3\xa9")) == "/buckets/a%20b/keys/a%2Fb%2B%C3%A9"
    )


def test_dot_segments_are_escaped() -> None:
    assert key_path(Key(b"default", b".", b"..")) == "/buckets/%2E/keys/%2E%2E"


@settings(deadline=None)
@given(st.binary(min_size=1, max_size=20))
def test_arbitrary_key_round_trips_as_one_segment(key: bytes) -> None:
    segment = key_path(Key(b"default", b"b", key)).removeprefix("/buckets/b/keys/")
    assert "/" not in segment
    assert unquote_to_bytes(segment) == key


def test_name_bytes_accepts_bytes() -> None:
    assert name_bytes(b"\xff") == b"\xff"


def test_lone_surrogate_is_rejected() -> None:
    with pytest.raises(BadRequest):
        name_bytes("\ud800")


@pytest.mark.parametrize(
    "key",
    [Key(b"", b"b", b"k"), Key(b"t", b"", b"k"), Key(b"t", b"b", b""), Key(b"t", b"b" * 401, b"k")],
)
def test_empty_and_overlong_names_are_rejected(key: Key) -> None:
    with pytest.raises(BadRequest):
        key_path(key)
    with pytest.raises(BadRequest):
        key_report_path("local", key)


def test_empty_bucket_name_is_rejected() -> None:
    with pytest.raises(BadRequest):
        bucket_path(Bucket(b"default", b""))


def test_none_options_are_omitted() -> None:
    assert query_text([("r", None), ("pr", 0), ("w", "quorum")]) == "pr=0&w=quorum"


def test_booleans_are_lowercase() -> None:
    assert query_text([("basic_quorum", True), ("notfound_ok", False)]) == (
        "basic_quorum=true&notfound_ok=false"
    )
