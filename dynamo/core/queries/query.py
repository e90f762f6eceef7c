"""A key or index query as a range of sorted result rows (`rows.py`), and its paging token.

Error texts are Riak's to the letter where Riak has one, because clients match on them.
"""

import zlib
from base64 import b64decode, urlsafe_b64encode
from dataclasses import dataclass
from typing import Final, NamedTuple

from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.queries.rows import KEYS, encode_term_prefix
from dynamo.errors import BadRequest

_CHECKSUM_BYTES: Final = 4


class RangeQuery(NamedTuple):
    """A key or index query, as the range of rows from `start` up to, but excluding, `stop`.

    Attributes:
        bucket: the encoded bucket.
        field: an index field in lower case, or `KEYS`.
        stop: b"" for no end.
    """

    bucket: bytes
    field: bytes = KEYS
    start: bytes = b""
    stop: bytes = b""

    def contains_row(self, row: bytes) -> bool:
        """Whether a row is in the range."""
        return self.start <= row and (not self.stop or row < self.stop)

    def continuation(self, last_row: bytes) -> str:
        """A token with which any node can resume the query after this row."""
        return urlsafe_b64encode(last_row + self._checksum(last_row)).decode()

    def resume_after(self, continuation: str) -> "RangeQuery":
        """The query narrowed to the rows after a continuation token.

        Raises:
            BadRequest: the token does not come from a query of this bucket and field.
        """
        try:
            data = b64decode(continuation, altchars=b"-_", validate=True)
        except ValueError:
            data = b""
        row = data[:-_CHECKSUM_BYTES]
        if not row or data[-_CHECKSUM_BYTES:] != self._checksum(row):
            raise BadRequest(
                'Invalid "continuation". Pass the continuation from the previous page unchanged,'
                " with the same bucket and field"
            )
        return self._replace(start=max(self.start, row + b"\0"))

    def _checksum(self, row: bytes) -> bytes:
        return zlib.crc32(self.bucket + self.field + row).to_bytes(_CHECKSUM_BYTES)


@dataclass(slots=True)
class Completeness:
    """Passed to a listing, count or query to allow a partial result, and to learn if it is one.

    Attributes:
        is_partial: it has continued where it would otherwise have failed or waited for hints.
    """

    is_partial: bool = False


def prefix_query(bucket: Bucket, prefix: bytes) -> RangeQuery:
    """The query for the keys that begin with a prefix."""
    stem = prefix.rstrip(b"\xff")
    return RangeQuery(
        encode_bucket(bucket), KEYS, prefix, stem and stem[:-1] + bytes([stem[-1] + 1])
    )


def term_query(bucket: Bucket, field: bytes, first: bytes, last: bytes) -> RangeQuery:
    """The query for the index terms from `first` to `last`; also for Riak's `$key` and `$bucket`.

    Raises:
        BadRequest: the field has no known type, or a term is not of that type.
    """
    encoded = encode_bucket(bucket)
    field = field.lower()
    if field == b"$bucket":
        return RangeQuery(encoded)
    if field == b"$key":
        return RangeQuery(encoded, KEYS, first, last + b"\0")
    if not field.endswith((b"_bin", b"_int")):
        raise BadRequest(f"Invalid query: {{unknown_field_type,{_erlang_quoted(field)}}}")
    start, end = encode_term_prefix(field, first), encode_term_prefix(field, last)
    if start is None or end is None:
        wrong = _erlang_quoted(last if start else first)
        raise BadRequest(
            f"Invalid query: {{field_parsing_failed,{{{_erlang_quoted(field)},{wrong}}}}}"
        )
    return RangeQuery(encoded, field, start, end[:-1] + b"\1")


def _erlang_quoted(text: bytes) -> str:
    return f'<<"{text[:200].decode("utf-8", "backslashreplace")}">>'
