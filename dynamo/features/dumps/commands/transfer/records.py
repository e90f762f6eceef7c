"""The records of JSON Lines and CSV files, and their conversion to and from stored values."""

import math
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dynamo.client.usage_warnings import warn_of_server_warnings
from dynamo.client.values import Found
from dynamo.core.bulk.bulk import (
    CHARSET_MISMATCH,
    ValueItem,
    check_metadata,
    encode_text_or_binary,
    has_charset_mismatch,
    json_fields_of,
    value_from_bulk_item,
)
from dynamo.core.bulk.transfers import RedisValue
from dynamo.core.datatypes.as_objects import SUMMARY_TYPE
from dynamo.core.encoding.header_values import is_valid_term
from dynamo.core.expiry.ttl import lifetime_errors
from dynamo.core.ids import check_key
from dynamo.core.values import VALUE_ENTRIES_MAX, Value, value_bytes
from dynamo.errors import BadRequest
from dynamo.features.dumps.commands.transfer.collection_spool import SpooledCollection
from dynamo.features.dumps.commands.transfer.instants import format_timestamp, parse_timestamp_s
from dynamo.features.dumps.commands.transfer.lines import BadLine
from dynamo.features.dumps.commands.transfer.redis_values import as_redis_value, is_redis_value

JSON_TYPE: Final = "application/json"
KEY_SEPARATOR: Final = ":"
SIBLINGS_MAX: Final = 10_000
ENTRY_BYTES_MAX: Final = 512 * 2**20
"""The size limit of all siblings of a key, which are held in memory together."""

OTHER_LAYOUT: Final = (
    "To store each record as JSON, with one of its fields as the key, pass --key FIELD"
)

_EXPORTED_AT_MS: Final = 1
"""Marks an imported value as one that was read, so that nodes accept its old terms."""

_TOMBSTONE: Final = Value(body=b"", deleted=True)

# A single PUT can store more metadata than a bulk request: 256 KiB in 1,000 header lines, one of
# which may list all links.
_HEADERS_CHARS_MAX: Final = 256 * 2**10
_HEADERS_ENTRIES_MAX: Final = 1000 + VALUE_ENTRIES_MAX


class Record(ValueItem):
    """One value with its key. It has the fields of a bulk request, and these:

    Attributes:
        expires_at: an absolute time, so that export and import do not extend a value's life.
        siblings: if the key has several, their number. Their records follow each other.
        deleted: this sibling is a tombstone.
        object: store it as a plain object, which only HTTP clients read, even in a Redis database.
        parts: if its collection is too large for one record, the number of its records. They
            follow each other, and the expiry of the first counts.
        fragments: if its value is too long for one line, the number of records that it spans.
    """

    expires_at: str | int | float | None = None
    siblings: Annotated[int, msgspec.Meta(ge=1, le=SIBLINGS_MAX)] = 1
    deleted: bool = False
    object: bool = False
    parts: Annotated[int, msgspec.Meta(ge=1)] = 1
    fragments: Annotated[int, msgspec.Meta(ge=1)] = 1


class KeyValueFields(NamedTuple):
    """The fields named by `--key` and `--value`, for a file that is not in the export format.

    Attributes:
        keys: the fields that form the key, in order.
        value: None if the whole record is the value.
        separator: the text between the parts of a key.
    """

    keys: tuple[str, ...]
    value: str | None
    separator: str = KEY_SEPARATOR

    def join_key(self, parts: list[str]) -> str:
        """The key of a record whose key fields hold `parts`.

        Only the last part may contain the separator, so different parts never give the same key.

        Raises:
            ValueError: a part is empty, or the key cannot be split into the same parts again.
        """
        key = self.separator.join(parts)
        split_parts = key.split(self.separator, len(parts) - 1)
        for field, part, split_part in zip(self.keys, parts, split_parts, strict=True):
            if not part:
                raise ValueError(f"missing key: field {field!r:.80} is empty")
            if part != split_part:
                raise ValueError(
                    f"the key {key!r:.80} would be ambiguous, because field {field!r:.80} contains"
                    f" the separator {self.separator!r}; pass --key-separator with a character"
                    " that does not occur in that field"
                )
        return key


class ImportedValue(msgspec.Struct, frozen=True):
    """A value to import, or a tombstone. At most one of `expires_at_s` and `ttl_s` is set.

    Attributes:
        ttl_s: 0 if it never expires.
        redis: the value in Redis form, if `ImportDestination` decides to store it as a Redis key.
        large: all members, if `value` has only the first part of them.
    """

    value: Value
    expires_at_s: float | None = None
    ttl_s: float | None = None
    is_object: bool = False
    redis: RedisValue | None = None
    large: SpooledCollection | None = None


class ImportEntry(msgspec.Struct, frozen=True):
    """A key with all its siblings. `line` is its first line in the file; 0 if it is from Redis."""

    line: int
    key: bytes
    siblings: list[ImportedValue]


def group_records_by_key(records: Iterable[tuple[int, Record]]) -> Iterator[ImportEntry]:
    """Check records, and join those that are siblings.

    Raises:
        BadLine: a record cannot be stored, or siblings are missing.
    """
    entry = ImportEntry(0, b"", [])
    count = 0
    size_bytes = 0
    rest = iter(records)
    for line, record in rest:
        try:
            key = check_key(record.name())
            sibling = _sibling_of(record)
        except (BadRequest, ValueError) as error:
            raise BadLine(line, error) from None
        if record.parts > 1:
            sibling = replace(sibling, large=_all_parts(line, record, rest))
        if len(entry.siblings) == count:
            entry = ImportEntry(line, key, [])
            count = record.siblings
            size_bytes = 0
        elif (key, record.siblings) != (entry.key, count):
            break
        entry.siblings.append(sibling)
        if count > 1 and (size_bytes := size_bytes + value_bytes(sibling.value)) > ENTRY_BYTES_MAX:
            raise BadLine(
                line, f"a key's siblings must not exceed {ENTRY_BYTES_MAX} bytes in total"
            )
        if len(entry.siblings) == count:
            yield entry
    if len(entry.siblings) < count:
        raise BadLine(
            entry.line,
            f"expected {count} consecutive siblings for this key, got {len(entry.siblings)}. If"
            " you removed the others on purpose, update `siblings`",
        )


def _all_parts(line: int, first: Record, rest: Iterator[tuple[int, Record]]) -> SpooledCollection:
    """Spool the members of a collection that spans several records. Raises `BadLine`."""
    collection: SpooledCollection | None = None
    for count, (at, record) in enumerate(chain([(line, first)], rest), 1):
        try:
            if (record.name(), record.parts) != (first.name(), first.parts):
                break
            page = as_redis_value(value_from_bulk_item(record))
            if collection is None:
                collection = SpooledCollection(page)
            else:
                collection.add(page)
        except (BadRequest, ValueError) as error:
            raise BadLine(at, error) from None
        if count == first.parts:
            return collection
    raise BadLine(
        line,
        f"expected {first.parts} consecutive parts for this key, but found fewer. If you removed"
        " the others on purpose, update `parts`",
    )


def _sibling_of(record: Record) -> ImportedValue:
    if record.deleted:
        if record.siblings == 1:
            raise BadRequest(
                "a record can be marked as deleted only if its key has other siblings; remove this"
                " record"
            )
        return ImportedValue(_TOMBSTONE)
    value = value_from_bulk_item(record)
    if not all(is_valid_term(term) for _, term in value.indexes):
        value = value_from_bulk_item(record, _EXPORTED_AT_MS)
    check_metadata(value, _HEADERS_CHARS_MAX, _HEADERS_ENTRIES_MAX)
    if has_charset_mismatch(record):  # not an error, because an older export can have such a record
        warn_of_server_warnings({"x-dynamo-warning": CHARSET_MISMATCH})
    if record.ttl_s is not None:
        if record.expires_at is not None:
            raise BadRequest("ttl_s cannot be combined with expires_at")
        if wrong := lifetime_errors({"ttl_s": record.ttl_s}):
            raise BadRequest(f"ttl_s {wrong['ttl_s']}")
    at_s = None if record.expires_at is None else parse_timestamp_s(record.expires_at)
    if at_s == math.inf:
        return ImportedValue(value, None, 0, record.object)
    return ImportedValue(value, at_s, record.ttl_s, record.object)


def records_of_siblings(
    key: bytes, found: Found, now_s: float, *, says_never: bool = False, is_redis: bool = False
) -> Iterator[Record]:
    """A record for each sibling that a read has just shown.

    Args:
        key: the key that was read.
        found: the result of that read.
        now_s: the Unix time.
        says_never: mark values without an expiry with `ttl_s` 0, since the bucket may have a
            default TTL that an import would give them.
        is_redis: the bucket is a Redis database.
    """
    text, binary = encode_text_or_binary(key)
    count = len(found.siblings)
    for value, ttl_s in zip(found.siblings, found.ttls_s, strict=True):
        if value.deleted:
            yield Record(text, binary, siblings=count, deleted=True)
            continue
        record = Record(text, binary, *json_fields_of(value))
        record.siblings = count
        record.object = is_redis and not is_redis_value(value)
        if ttl_s is not None:
            record.expires_at = format_timestamp(now_s + ttl_s)
        elif says_never and (record.object or not is_redis):
            record.ttl_s = 0
        yield record


def split_into_part_records(
    records: Iterable[Record], parts: Iterable[tuple[int, Value]]
) -> Iterator[Record]:
    """Yield a key's records, with a large collection expanded into one record for each part.

    In `records`, such a collection is only a summary of its size. `parts` has its members.
    """
    for record in records:
        if record.content_type != SUMMARY_TYPE:
            yield record
            continue
        for count, value in parts:
            part = Record(record.key, record.key_base64, *json_fields_of(value))
            yield replace(part, expires_at=record.expires_at, siblings=record.siblings, parts=count)
