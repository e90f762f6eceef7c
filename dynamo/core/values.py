"""A value as a client stored it: the body and its metadata."""

import enum
from dataclasses import dataclass, field
from typing import Any

from msgspec import Struct

Link = tuple[bytes, bytes, bytes]
"""The bucket, key and tag of a link to another object, as in Riak's `Link` header."""

STATE_BYTES_MAX = 60 * 2**20
"""The most data of one key that fits into a message between nodes."""

VALUE_ENTRIES_MAX = 4096
"""The most metadata entries, links and index entries of a value, each. Bounds the memory that a
malformed value header can claim: msgpack allocates the declared length of every nested array."""

TOUCH_TYPE = "touch"
"""The content type of a *touch*, a TTL change that is stored as a tombstone (`objects/touches.py`).

A client's tombstone has none.
"""

EXPIRED_TYPE = "expired"
"""The content type of a tombstone that has replaced expired values to free disk space.

Reads hide it, as they hid those values.
"""

PLACEHOLDER_MS = 0
"""The write time of a *placeholder*: a tombstone of a key that no client has written or deleted.

It holds a transaction's lock, or the record of a failed write. A restore treats its key as missing.
"""

_ENTRY_BYTES = 4  # about what the encoding of a value adds to each text


class Conflicts(enum.IntEnum):
    """How a bucket handles concurrent writes to a key. The numbers are part of the wire format."""

    SIBLINGS = 0
    """All values are kept and returned as siblings (`allow_mult`)."""

    LATEST = 1
    """All values are kept until the next write, but reads return only the newest by wall clock."""

    LAST_WRITE_WINS = 2
    """Like `LATEST`, but a write is timestamped after every value on its coordinator. Lossy."""

    CAUSAL = 3
    """The default. A write replaces only values that were read by its client or on its behalf."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Value:
    """A stored value and its metadata.

    Strings that come from HTTP headers are decoded with `surrogateescape`.

    Attributes:
        body: The stored bytes.
        content_type: The content type as the client sent it, including any `charset` parameter.
        content_encoding: The content encoding as the client sent it, or "" if there is none.
        meta: User metadata, as pairs of a lowercase name and a value.
        links: Links to other objects.
        indexes: Secondary index entries, as pairs of a lowercase field name (including its suffix)
            and a term.
        modified_at_ms: The wall-clock time at the write. It orders only concurrent values that
            are not kept as siblings.
        expires_at_ms: The cluster time at which the value expires, or None if it does not expire.
        datatype_state: The encoded state of a data type, or empty for a plain object. Clients
            cannot write it.
        deleted: Whether this is a tombstone, in which case the body and metadata are empty.
        policy: How the value was stored: `SIBLINGS` if it stays beside concurrent values, `LATEST`
            if it competes with them by time, or None if that was not recorded.
    """

    body: bytes
    content_type: str = "application/octet-stream"
    content_encoding: str = ""
    meta: tuple[tuple[str, str], ...] = ()
    links: tuple[Link, ...] = ()
    indexes: tuple[tuple[str, str], ...] = ()
    modified_at_ms: int = 0
    expires_at_ms: int | None = None
    datatype_state: bytes = b""
    deleted: bool = False
    policy: Conflicts | None = field(default=None, compare=False)

    def is_alive(self, now_ms: int) -> bool:
        """Whether this is not a tombstone and has not expired at this cluster time."""
        return not self.deleted and (self.expires_at_ms is None or now_ms < self.expires_at_ms)

    def left_ms(self, now_ms: int) -> int | None:
        """The time until it expires; 0 once it has, None if it never does."""
        return None if self.expires_at_ms is None else max(self.expires_at_ms - now_ms, 0)

    def has_expired(self, now_ms: int) -> bool:
        """Whether the value's TTL has run out. False for a tombstone."""
        return not self.deleted and not self.is_alive(now_ms)

    @property
    def is_kept_as_sibling(self) -> bool:
        """Whether it was written to stay beside concurrent values, as a data type always is."""
        return self.policy is Conflicts.SIBLINGS or bool(self.datatype_state and not self.deleted)

    @property
    def is_touch(self) -> bool:
        """Whether this is a touch: a marker that changes the expiry of its siblings."""
        return self.deleted and self.content_type == TOUCH_TYPE


class Keep(Struct, frozen=True, array_like=True, cache_hash=True):
    """The attributes that a write keeps (`objects/kept_attributes.py`).

    Attributes:
        except_indexes: the index fields that are not kept.
        except_metadata: the metadata names that are not kept.
    """

    ttl: bool = False
    indexes: bool = False
    metadata: bool = False
    links: bool = False
    except_indexes: tuple[str, ...] = ()
    except_metadata: tuple[str, ...] = ()


def is_reclaimed(value: Value) -> bool:
    """Whether a value is a tombstone that stands for expired values rather than for a delete."""
    return value.deleted and value.content_type == EXPIRED_TYPE


def is_placeholder(value: Value) -> bool:
    """Whether a value is a tombstone that does not stand for a delete (`PLACEHOLDER_MS`)."""
    return value.deleted and value.modified_at_ms == PLACEHOLDER_MS and not value.content_type


class _Unfrozen:
    __slots__ = Value.__slots__


def make_value(
    body: bytes,
    content_type: str,
    content_encoding: str,
    meta: tuple[tuple[str, str], ...],
    links: tuple[Link, ...],
    indexes: tuple[tuple[str, str], ...],
    modified_at_ms: int,
    expires_at_ms: int | None = None,
    datatype_state: bytes = b"",
    deleted: bool = False,
    policy: Conflicts | None = None,
) -> Value:
    """Construct a `Value` five times as fast, by bypassing the frozen dataclass's `__init__`."""
    value: Any = _Unfrozen()
    value.body = body
    value.content_type = content_type
    value.content_encoding = content_encoding
    value.meta = meta
    value.links = links
    value.indexes = indexes
    value.modified_at_ms = modified_at_ms
    value.expires_at_ms = expires_at_ms
    value.datatype_state = datatype_state
    value.deleted = deleted
    value.policy = policy
    value.__class__ = Value
    return value  # type: ignore[no-any-return]


def value_bytes(value: Value) -> int:
    """The size of a value as it is stored, body and metadata, to within a few bytes."""
    size_bytes = len(value.body) + len(value.content_type) + len(value.content_encoding)
    if not (value.meta or value.indexes or value.links):
        return size_bytes + 2 * _ENTRY_BYTES
    texts = [text for entry in (*value.meta, *value.indexes) for text in entry]
    size_bytes += sum([len(text.encode("utf-8", "surrogateescape")) for text in texts])
    size_bytes += sum([len(name) for link in value.links for name in link])
    return size_bytes + _ENTRY_BYTES * (2 + len(texts) + 3 * len(value.links))


def term_as_text(term: bytes) -> str:
    """Decode an index term as UTF-8 if it is valid UTF-8, and as Latin-1 otherwise."""
    try:
        return term.decode()
    except UnicodeDecodeError:
        return term.decode("latin-1")
