"""Encodes the result of an update's function, and predicts the value that the node will store.

The node keeps the metadata, index entries and links (`revisions.py`). The prediction is what
`update` returns, and shows whether a custom codec could still decode the value with them.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import reduce
from typing import Any, Generic

from dynamo.client.codecs import (
    NO_CODEC,
    ModelCodec,
    T,
    as_utf8,
    decode_with,
    encode_with,
    is_built_in,
)
from dynamo.client.errors import Undecodable
from dynamo.client.indexes import Indexes, with_index_entries
from dynamo.client.models.parts import assign_defaults
from dynamo.client.models.round_trips import differences, overridden
from dynamo.client.origins import Origin, decode_siblings
from dynamo.client.revisions import Revision, attributes_of, index_name, revise
from dynamo.client.usage_warnings import warn_at_caller
from dynamo.client.values import Found
from dynamo.core.values import Value

_Entries = tuple[tuple[str, str], ...]

_MAGIC_NUMBERS = {
    "gzip": (b"\x1f\x8b",),
    "x-gzip": (b"\x1f\x8b",),
    "deflate": (b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda"),
    "zstd": (b"\x28\xb5\x2f\xfd",),
    "bzip2": (b"BZh",),
    "xz": (b"\xfd7zXZ",),
}


class Inheritance(Generic[T]):
    """What an updated value inherits from the siblings that it replaces.

    Attributes:
        current: The value to pass to the application's function, which may modify it in place.
        origin: The stored JSON from which it was decoded.
    """

    def __init__(
        self, found: Found[T], *, drop_undeclared: bool = False, rewrite: bool = False
    ) -> None:
        codec = found.codec
        self._is_custom = not is_built_in(codec)
        if drop_undeclared and not isinstance(codec, ModelCodec):
            warn_at_caller("drop_undeclared has no effect unless the codec is a model class")
        origin = Origin(codec, drop_undeclared=drop_undeclared)
        self.origin = origin
        if not rewrite:
            codec = origin.codec
        live = [sibling for sibling in found.siblings if not sibling.deleted]
        decoded = decode_siblings(live, codec, found.key, found.resolve, origin.unknown)
        self.current = next(iter(decoded), None)
        self._siblings = sorted(live, key=lambda sibling: sibling.modified_at_ms)
        self._codec = codec
        # Without a codec, `current` is a sibling or the resolver's result.
        self._resolved: Value | None = None
        if codec is NO_CODEC and isinstance(self.current, Value):
            self._resolved = self.current
        self._stores_defaults = rewrite and isinstance(codec, ModelCodec)

    def encode(self, changed: T | Value | bytes) -> Value:
        """Encode the result of the application's function. A `Value` inherits nothing.

        Raises:
            BadRequest: the codec cannot encode it, or stored data cannot be preserved.
        """
        return self._with_inherited(self._encode_alone(changed), changed)

    def revise(self, changed: T | Value | bytes, *indexes: Indexes | None) -> Revision:
        """Like `encode`, but apply `indexes` in order, and report which attributes have changed."""
        encoded = self._encode_alone(changed)
        value = reduce(with_index_entries, indexes, self._with_inherited(encoded, changed))
        explicit = [index_name(field) for fields in indexes for field in fields or ()]
        if self._siblings and not isinstance(changed, Value) and (own := attributes_of([encoded])):
            # A codec sets what it derives from the body. It only passes on any other attribute.
            bare = replace(self._siblings[-1], meta=(), indexes=(), links=())
            explicit += own.keys() & attributes_of([self._derived_from(bare)])
        return revise(self._siblings, value, explicit)

    def _encode_alone(self, changed: T | Value | bytes) -> Value:
        if self._stores_defaults:
            assign_defaults(changed)
        return encode_with(changed, self._codec)

    def _with_inherited(self, value: Value, changed: T | Value | bytes) -> Value:
        if isinstance(changed, Value) or not self._siblings:
            return value
        if all(_attributes(sibling) == _attributes(value) for sibling in self._siblings) and (
            self._resolved is None
        ):
            return value
        inherited = self._inherit(value)
        if not self._is_custom or inherited == value:
            return inherited
        return _without_stale_labels(value, inherited, self._decoding_check(value, changed))

    def _derived_from(self, sibling: Value) -> Value:
        """Return what a custom codec writes for an old value, to learn which attributes it owns."""
        if self._is_custom:
            # The encoder gets its own copy, and may fail on an object that the update repairs.
            with suppress(Exception):
                return encode_with(decode_with(sibling, self._codec), self._codec)
        return Value(body=b"")

    def _decoding_check(self, plain: Value, changed: object) -> Callable[[Value], bool]:
        """Return a test of whether a value decodes to `changed` at least as well as `plain`."""
        codec = self._codec

        def is_read_correctly(candidate: Value) -> bool:
            with suppress(Exception):  # a wrong label can make a decoder raise anything
                read = decode_with(candidate, codec)
                if not (found := list(differences(changed, read))):
                    return True
                try:
                    expected = decode_with(plain, codec)
                    again = decode_with(plain, codec)
                except Undecodable:  # the decoder needs an inherited attribute
                    return True
                is_comparable = all(difference.path for difference in differences(expected, again))
                wrong = overridden(found, read, expected, again)
                if is_comparable and not wrong:
                    return True
                if {difference.path for difference in wrong} - {
                    difference.path for difference in differences(changed, expected)
                }:
                    return False
                # These fields differ either way, so they matter only if they come from the body.
                return encode_with(read, codec).body == encode_with(expected, codec).body
            return False

        return is_read_correctly

    def _inherit(self, value: Value) -> Value:
        derived = [self._derived_from(sibling) for sibling in self._siblings]
        owned_links = {link for metadata in derived for link in metadata.links}
        sources = self._siblings if self._resolved is None else [*self._siblings, self._resolved]
        meta = {name.lower(): text for source in sources for name, text in source.meta}
        indexes = tuple(entry for sibling in self._siblings for entry in sibling.indexes)
        links = [link for source in sources for link in source.links if link not in owned_links]
        return replace(
            self._with_format_of(sources[-1], value, derived[-1]),
            meta=merge_entries(
                value.meta, tuple(meta.items()), sum((metadata.meta for metadata in derived), ())
            ),
            indexes=merge_entries(
                value.indexes, indexes, sum((metadata.indexes for metadata in derived), ())
            ),
            links=tuple(dict.fromkeys([*value.links, *links])),
        )

    def _with_format_of(self, stored: Value, value: Value, derived: Value) -> Value:
        """Give `value` the stored content type and encoding, if they still describe its body."""
        content_type = stored.content_type
        if self._is_custom:
            # The codec may write another format than it read, unless it reproduces the stored body.
            is_same_format = (
                derived.body == stored.body
                and derived.content_type == value.content_type
                and derived.content_encoding == value.content_encoding
            )
            if not is_same_format:
                return value
        if self._codec is not NO_CODEC and (not self._is_custom or "utf-8" in value.content_type):
            content_type = as_utf8(content_type)
        encoding = value.content_encoding or stored.content_encoding
        magic = _MAGIC_NUMBERS.get(encoding.lower(), ())
        had_magic = "gzip" in encoding.lower() or stored.body.startswith(magic)
        if magic and had_magic and not value.body.startswith(magic):
            encoding = value.content_encoding  # the application has decompressed the body
        return replace(value, content_type=content_type, content_encoding=encoding)


def _attributes(value: Value) -> tuple[object, ...]:
    return value.content_type, value.content_encoding, value.meta, value.indexes, value.links


def _without_stale_labels(
    value: Value, inherited: Value, is_read_correctly: Callable[[Value], bool]
) -> Value:
    """Give `value` each attribute of `inherited` that does not change how its body decodes."""
    if is_read_correctly(inherited):
        return inherited
    for name in ("content_type", "content_encoding"):
        if is_read_correctly(candidate := replace(value, **{name: getattr(inherited, name)})):
            value = candidate
    for name in ("meta", "indexes", "links"):
        for entry in getattr(inherited, name):
            entries: Any = tuple(dict.fromkeys([*getattr(value, name), entry]))
            if is_read_correctly(candidate := replace(value, **{name: entries})):
                value = candidate
    return value


def merge_entries(written: _Entries, stored: _Entries, derived: _Entries = ()) -> _Entries:
    """Return the written entries, and the stored ones whose names the codec does not set."""
    owned = {name.lower() for name, _ in (*written, *derived)}
    return tuple(dict.fromkeys([*written, *(entry for entry in stored if entry[0] not in owned)]))
