"""A key or index query as a range of sorted result rows (`rows.py`), and its paging token.

A *boundary* divides the rows into those below it and all others. It marks how far a query has got
in either direction, so only this file needs to know which side is finished.

Error texts are Riak's to the letter where Riak has one, because clients match on them.
"""

import zlib
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from dynamo.core.ids import KEY_BYTES_MAX, Bucket, encode_bucket
from dynamo.core.queries.rows import KEYS, encode_term_prefix, escape_term, key_name_in_row
from dynamo.errors import BadRequest

_CHECKSUM_BYTES: Final = 4


class RangeQuery(NamedTuple):
    """A key or index query, as the range of rows from `start` up to, but excluding, `stop`.

    Attributes:
        bucket: the encoded bucket.
        field: an index field in lower case, or `KEYS`.
        stop: b"" for no end.
        reverse: the results descend from `stop` to `start`.
        group: if not b"", only keys of this group match. It ends with the group separator.
    """

    bucket: bytes
    field: bytes = KEYS
    start: bytes = b""
    stop: bytes = b""
    reverse: bool = False
    group: bytes = b""

    def contains_row(self, row: bytes) -> bool:
        """Whether a row is in the range."""
        if self.group:
            name = key_name_in_row(self.field, row)
            if not (name + self.group[-1:]).startswith(self.group):
                return False
        return self.start <= row and (not self.stop or row < self.stop)

    def in_group(self, separator: bytes, name: bytes | None = None) -> "RangeQuery":
        """The query limited to the named group, or to the one in which all its keys lie, if any.

        Raises:
            BadRequest: the name is invalid, or the bucket has no separator.
        """
        if name is None:
            group = self.start.partition(separator)[0] + separator if separator else b""
            if self.group or not group or self.field != KEYS or not self.stop:
                return self
            is_one_key = self.stop == self.start + b"\0"
            has_prefix = self.start.startswith(group) and self.stop <= _prefix_end(group)
            return self._replace(group=group) if is_one_key or has_prefix else self
        if not separator:
            raise BadRequest("group requires a bucket type with a group_separator")
        if separator in name or len(name) > KEY_BYTES_MAX:
            raise BadRequest(
                f"group must be the text before the first {_quoted(separator)} in a key, got"
                f" {_quoted(name)}"
            )
        query = self._replace(group=name + separator)
        return query.narrowed_to(name, _prefix_end(query.group)) if self.field == KEYS else query

    def in_order(self, rows: Iterable[bytes]) -> list[bytes]:
        """Sort rows or boundaries into the order of the results."""
        return sorted(rows, reverse=self.reverse)

    def is_before(self, row: bytes, boundary: bytes) -> bool:
        """Whether the query passes a row before it reaches a boundary; b"" is the query's end."""
        return not boundary or (row < boundary) != self.reverse

    def boundary_after(self, row: bytes) -> bytes:
        """The boundary that directly follows a row in the order of the results."""
        return row if self.reverse else row + b"\0"

    def rest_from(self, boundary: bytes) -> "RangeQuery":
        """The query narrowed to the rows that are not before a boundary."""
        if self.reverse:
            return self._replace(stop=min(self.stop or boundary, boundary))
        return self._replace(start=max(self.start, boundary))

    def narrowed_to(self, start: bytes, stop: bytes) -> "RangeQuery":
        """The query without the rows below `start` and from `stop` on; b"" sets no limit."""
        stop = min(self.stop or stop, stop or self.stop)
        return self._replace(start=max(self.start, start), stop=stop)

    def continuation(self, last_row: bytes) -> str:
        """A token with which any node can resume the query after this row."""
        return urlsafe_b64encode(last_row + self._checksum(last_row)).decode()

    def resume_after(self, continuation: str) -> "RangeQuery":
        """The query narrowed to the rows after a continuation token.

        Raises:
            BadRequest: the token does not come from a query of this bucket, field and direction.
        """
        try:
            data = b64decode(continuation, altchars=b"-_", validate=True)
        except ValueError:
            data = b""
        row = data[:-_CHECKSUM_BYTES]
        if not row or data[-_CHECKSUM_BYTES:] != self._checksum(row):
            raise BadRequest(
                'Invalid "continuation". Pass the continuation from the previous page unchanged,'
                " with the same bucket, index and direction (reverse)"
            )
        return self.rest_from(self.boundary_after(row))

    def _checksum(self, row: bytes) -> bytes:
        checksum = zlib.crc32(self.bucket + self.field + row, int(self.reverse))
        return checksum.to_bytes(_CHECKSUM_BYTES)


def boundary_between(row: bytes, next_row: bytes) -> bytes:
    """A boundary that separates two consecutive results, in either direction."""
    return max(row, next_row)


@dataclass(slots=True)
class Completeness:
    """Passed to a listing, count or query to allow a partial result, and to learn if it is one.

    Attributes:
        allows_partial: it continues where it would otherwise fail or wait for hints.
        is_partial: it has done so, or only stand-ins have responded.
        is_from_stand_ins: no primary of its group has responded. Like a read, it succeeds anyway.
    """

    allows_partial: bool = True
    is_partial: bool = False
    is_from_stand_ins: bool = False


def prefix_query(bucket: Bucket, prefix: bytes) -> RangeQuery:
    """The query for the keys that begin with a prefix."""
    return _rows_with_prefix(bucket, KEYS, prefix)


def _rows_with_prefix(bucket: Bucket, field: bytes, prefix: bytes) -> RangeQuery:
    return RangeQuery(encode_bucket(bucket), field, prefix, _prefix_end(prefix))


def _prefix_end(prefix: bytes) -> bytes:
    stem = prefix.rstrip(b"\xff")
    return stem and stem[:-1] + bytes([stem[-1] + 1])


@dataclass(frozen=True, slots=True)
class Bounds:
    """Selects keys by their names, or by their terms in an index. None sets no limit.

    Attributes:
        prefix: `start` and `end` can narrow it, and are then still whole keys or terms.
        start, end: both are inclusive, and `start` is the lower one in either direction.
    """

    prefix: bytes | None = None
    start: bytes | None = None
    end: bytes | None = None
    index: bytes | None = None

    @property
    def is_exact(self) -> bool:
        """Whether the bounds select a single key or term."""
        return self.start is not None and self.start == self.end

    def query(self, bucket: Bucket) -> RangeQuery:
        """The ascending query for these bounds. Raises `BadRequest` if they are invalid."""
        field = self._field()
        if self.prefix is None:
            return self._between_bounds(bucket, field)
        if field.endswith(b"_int"):
            raise BadRequest("prefix does not apply to an integer index: use start and end")
        bounded = self._between_bounds(bucket, field)
        prefix = self.prefix if field == KEYS else escape_term(self.prefix)
        query = _rows_with_prefix(bucket, field, prefix).narrowed_to(bounded.start, bounded.stop)
        if not query.contains_row(query.start):
            noun = "key" if field == KEYS else "term"
            raise BadRequest(
                f"no {noun} between start and end has this prefix: start and end are whole {noun}s,"
                " so begin them with the prefix"
            )
        return query

    def _between_bounds(self, bucket: Bucket, field: bytes) -> RangeQuery:
        start = b"" if self.start is None else _first_row(field, "start", self.start)
        stop = b""
        if self.end is not None:
            end = _first_row(field, "end", self.end)
            if start > end:
                raise BadRequest(
                    "start is greater than end: swap them, because start is the lower bound even"
                    " with reverse=true"
                )
            stop = end + b"\0" if field == KEYS else end[:-1] + b"\1"
        return RangeQuery(encode_bucket(bucket), field, start, stop)

    def _field(self) -> bytes:
        if self.index is None or (field := self.index.lower()) == b"$key":
            return KEYS
        if not field.endswith((b"_bin", b"_int")):
            raise BadRequest(
                f"index must be a name that ends in _bin or _int, got {_quoted(field)}"
            )
        return field


def _first_row(field: bytes, name: str, bound: bytes) -> bytes:
    row = bound if field == KEYS else encode_term_prefix(field, bound)
    if row is None:
        raise BadRequest(f"{name} must be an integer for an _int index, got {_quoted(bound)}")
    return row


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
    return f"<<{_quoted(text)}>>"


def _quoted(text: bytes) -> str:
    return f'"{text[:200].decode("utf-8", "backslashreplace")}"'
