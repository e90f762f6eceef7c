"""Paths and queries of Riak's HTTP API. Pure.

Names are byte strings; a `str` means its UTF-8 form. Listings return bytes that are not valid UTF-8
as surrogates, and such a name can be used in requests.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Literal
from urllib.parse import quote

from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, Key, encode_bucket, encode_key
from dynamo.errors import BadRequest

Name = str | bytes
"""The name of a key, bucket or bucket type. Strings are encoded as UTF-8."""
Quorum = int | Literal["one", "quorum", "all", "default"]
"""A number of replicas. `"quorum"` is a majority, and `"default"` uses the bucket's property."""
Option = tuple[str, object]
"""A query parameter as (name, value). With the value None it is not sent, so defaults apply."""

_NEEDS_NO_ESCAPES = re.compile(rb"[\w~-][\w.~-]*")


def name_bytes(name: Name) -> bytes:
    """A name as bytes.

    Raises:
        BadRequest: it is neither text nor bytes, or cannot be encoded.
    """
    if isinstance(name, bytes):
        return name
    if not isinstance(name, str):
        raise BadRequest(f"name must be str or bytes, got {type(name).__name__}")
    try:
        return name.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError as error:
        raise BadRequest(f"invalid name: {name!r}") from error


def bucket_type_path(bucket_type: bytes) -> str:
    """The prefix of the paths of a type's buckets.

    Raises:
        BadRequest: the name is empty or too long.
    """
    encode_bucket(Bucket(bucket_type, b"any"))
    return "" if bucket_type == DEFAULT_BUCKET_TYPE else f"/types/{_segment(bucket_type)}"


def bucket_path(bucket: Bucket) -> str:
    """The path of a bucket, the prefix of all paths in it.

    Raises:
        BadRequest: a name is empty or too long.
    """
    encode_bucket(bucket)  # checks the limits without a round trip
    return f"{bucket_type_path(bucket.bucket_type)}/buckets/{_segment(bucket.bucket)}"


def key_path(key: Key, resource: Literal["keys", "datatypes", "counters", "redis"] = "keys") -> str:
    """The path of an object, or of the data type that it holds.

    Raises:
        BadRequest: a name is empty or too long.
    """
    encode_key(key)
    return f"{_key_prefix(key.bucket_type, key.bucket)}/{resource}/{_segment(key.key)}"


@lru_cache(maxsize=1024)
def _key_prefix(bucket_type: bytes, bucket: bytes) -> str:
    return bucket_path(Bucket(bucket_type, bucket))


def index_query_path(bucket: str, field: bytes, first: bytes, last: bytes) -> str:
    """The path of an index query. `bucket` is the bucket's path.

    Raises:
        BadRequest: the last term is empty, which a URL path cannot express.
    """
    if not last:
        raise BadRequest("query term cannot be empty")
    return f"{bucket}/index/{_segment(field)}/{_segment(first or bytes(1))}/{_segment(last)}"


def key_report_path(report: str, key: Key) -> str:
    """The path of a report about a key. It always contains the bucket type.

    Raises:
        BadRequest: a name is empty or too long.
    """
    encode_key(key)
    names = (_segment(name) for name in key)
    return "/admin/{}/types/{}/buckets/{}/keys/{}".format(report, *names)


def query_text(options: Iterable[Option]) -> str:
    """Options as `name=value&...`, without those that are None."""
    return "&".join(
        f"{name}={_quote_query_value(value)}" for name, value in options if value is not None
    )


def _quote_query_value(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return quote(value if isinstance(value, bytes) else str(value))


def _segment(name: bytes) -> str:
    if _NEEDS_NO_ESCAPES.fullmatch(name):
        return name.decode()
    # Escape a name of only dots, since some proxies would resolve `.` and `..` as directories.
    return quote(name, safe="") if name.strip(b".") else "%2E" * len(name)
