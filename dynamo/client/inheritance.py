"""Builds the value that `update` writes, preserving whatever the caller did not change."""

from contextlib import suppress
from dataclasses import replace
from email.message import Message
from typing import Generic

from dynamo.client.codecs import NO_CODEC, ModelCodec, T, encode_with, is_built_in
from dynamo.client.unknown_fields import UnknownFields
from dynamo.client.usage_warnings import warn_at_caller
from dynamo.client.values import Found
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_Entries = tuple[tuple[str, str], ...]

_GZIP_NAMES = ("gzip", "x-gzip")
_GZIP_MAGIC = b"\x1f\x8b"


class Inheritance(Generic[T]):
    """What an updated value inherits from the siblings that it replaces.

    Attributes:
        current: The value to pass to the application's function, which may modify it in place.
    """

    def __init__(self, found: Found[T]) -> None:
        codec = found.codec
        self._unknown = UnknownFields(codec) if isinstance(codec, ModelCodec) else None
        self.current = current = found.value if self._unknown is None else self._unknown.read(found)
        live = (sibling for sibling in found.siblings if not sibling.deleted)
        self._siblings = sorted(live, key=lambda sibling: sibling.modified_at_ms)
        self._codec = codec
        # Without a codec, `current` is a sibling or the resolver's result.
        self._resolved: Value | None = None
        if codec is NO_CODEC and isinstance(current, Value):
            self._resolved = current
        # A custom codec may derive attributes from the object. Those must not be inherited.
        self._derived = Value(body=b"")
        self._is_custom = not is_built_in(codec)
        if self._is_custom and current is not None:
            with suppress(BadRequest):  # the update may be about to repair the object
                self._derived = encode_with(current, codec)

    def encode(self, changed: T | Value | bytes) -> Value:
        """Encode the result of the application's function. A `Value` inherits nothing.

        Raises:
            BadRequest: the codec cannot encode it, or unknown fields cannot be preserved.
        """
        value = encode_with(changed, self._codec)
        if isinstance(changed, Value) or not self._siblings:
            return value
        if self._unknown is not None:
            value = self._unknown.add_to(value, changed)
        sources = self._siblings if self._resolved is None else [*self._siblings, self._resolved]
        meta = {name.lower(): text for source in sources for name, text in source.meta}
        indexes = tuple(entry for sibling in self._siblings for entry in sibling.indexes)
        links = [
            link for source in sources for link in source.links if link not in self._derived.links
        ]
        return replace(
            self._with_format_of(sources[-1], value),
            meta=_merge(value.meta, _sendable(meta), self._derived.meta),
            indexes=_merge(value.indexes, indexes, self._derived.indexes),
            links=tuple(dict.fromkeys([*value.links, *links])),
        )

    def _with_format_of(self, stored: Value, value: Value) -> Value:
        """Give `value` the stored content type and encoding, if they still describe its body."""
        content_type = stored.content_type
        if self._is_custom:
            # The codec may write another format than it read, unless it reproduces the stored body.
            derived = self._derived
            is_same_format = (
                derived.body == stored.body
                and derived.content_type == value.content_type
                and derived.content_encoding == value.content_encoding
            )
            if not is_same_format:
                return value
        if self._codec is not NO_CODEC and (not self._is_custom or "utf-8" in value.content_type):
            content_type = _as_utf8(content_type)
        encoding = value.content_encoding or stored.content_encoding
        if encoding.lower() in _GZIP_NAMES and not value.body.startswith(_GZIP_MAGIC):
            encoding = value.content_encoding  # the application has decompressed the body
        return replace(value, content_type=content_type, content_encoding=encoding)


def _sendable(meta: dict[str, str]) -> _Entries:
    """Return the entries that this client can send. Other clients can store any bytes."""
    entries = []
    for name, text in meta.items():
        try:
            text.encode()
        except UnicodeEncodeError:
            warn_at_caller(f"update() cannot preserve the metadata {name!r}, which is not UTF-8")
        else:
            entries.append((name, text))
    return tuple(entries)


def _merge(written: _Entries, stored: _Entries, derived: _Entries) -> _Entries:
    """Return the written entries, and the stored ones whose names the codec does not set."""
    owned = {name.lower() for name, _ in (*written, *derived)}
    return tuple(dict.fromkeys([*written, *(entry for entry in stored if entry[0] not in owned)]))


def _as_utf8(content_type: str) -> str:
    header = Message()
    header["content-type"] = content_type
    if header.get_content_charset("utf-8") == "utf-8":
        return content_type
    header.set_param("charset", "utf-8", requote=False)
    return str(header["content-type"])
