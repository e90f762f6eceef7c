"""Matches the path of a request with templates, and decodes the names in it. Pure.

A path is split at slashes, empty parts are dropped, and then each part is decoded. So `%2F` is a
slash within a name. Names are bytes.

These rules of Riak's give some names several spellings, which the router rejects
(`ambiguous_paths.py`). In `/keys//versions`, they would make `versions` the key (`has_empty_key`).
"""

import enum
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, Generic, TypeVar
from urllib.parse import unquote_to_bytes

import msgspec
from msgspec.structs import replace

from dynamo.core.ids import DEFAULT_BUCKET_TYPE

DATA_PATHS: Final = ("/buckets", "/types", "/riak", "/transactions")
"""The path prefixes of data requests, which are refused during an overload.

The other paths (`/ping`, `/stats`, `/metrics`, `/admin`) are still answered: operators need them
then, and they cost little.
"""


class PathStyle(enum.IntEnum):
    """Riak's three URL styles: `/riak/...`, `/buckets/...` and `/types/...`.

    Paths in an answer have the style of the request's path.
    """

    OLD = enum.auto()
    BUCKETS = enum.auto()
    TYPES = enum.auto()


class PathNames(msgspec.Struct, frozen=True, gc=False):
    """The bucket type, bucket, key and other names parsed from a path; empty if absent."""

    style: PathStyle = PathStyle.BUCKETS
    bucket_type: bytes = DEFAULT_BUCKET_TYPE
    bucket: bytes = b""
    key: bytes = b""
    field: bytes = b""
    last: bytes = b""


_FIELDS: Final = {
    "{bucket_type}": "bucket_type",
    "{bucket}": "bucket",
    "{key}": "key",
    "{field}": "field",
    "{term}": "key",
    "{last_term}": "last",
    "{node}": "key",
    "{user}": "key",
    "{folder}": "bucket",
    "{file}": "key",
}
"""Maps each placeholder of a path template to the `PathNames` field that gets its value."""

_CACHED_CHARS_MAX: Final = 512
_ANY_KEY: Final = "key"

_T = TypeVar("_T")


class PathTable(Generic[_T]):
    """Finds the entry for a request's path, among templates such as `/buckets/{bucket}/props`."""

    def __init__(self, templates: Mapping[str, _T]) -> None:
        self._templates = [(path.split("/")[1:], found) for path, found in templates.items()]
        self._templates.sort(key=lambda entry: [part in _FIELDS for part in entry[0]])
        # All keys of a bucket share a parent path, so the cache matches and decodes it only once.
        self._cached_child_templates = lru_cache(maxsize=1024)(self._child_templates)

    def resolve(self, path: str) -> tuple[_T, PathNames] | None:
        """The entry for a path, and the names in the path; None if no template matches.

        Args:
            path: as it was sent, without the query.
        """
        if not path.startswith("/"):
            path = without_authority(path)
        parent, _, last = path.rstrip("/").rpartition("/")
        below = (
            self._cached_child_templates
            if len(parent) <= _CACHED_CHARS_MAX
            else self._child_templates
        )
        for part, found, target in below(parent):
            if part == "{key}":
                return found, PathNames(
                    target.style, target.bucket_type, target.bucket, decode_path_part(last)
                )
            if part in _FIELDS:
                return found, replace(target, **{_FIELDS[part]: decode_path_part(last)})
            if part == last:
                return found, target
        return None

    def has_empty_key(self, path: str) -> bool:
        """Whether a path matches a template such as `.../{key}/versions`, but has no key."""
        parent, _, last = path.rstrip("/").rpartition("/")
        if not parent.endswith("/"):
            return False
        found = self.resolve(f"{parent}{_ANY_KEY}/{last}")
        if found is None:
            return False
        names = found[1]
        return names.key == _ANY_KEY.encode() != decode_path_part(last) and not names.last

    def _child_templates(self, parent: str) -> list[tuple[str, _T, PathNames]]:
        """The templates that match `parent` plus one more segment.

        Returns (last segment, table entry, names parsed from `parent`) for each.
        """
        given = [part for part in parent.split("/") if part]
        fitting = []
        for parts, found in self._templates:
            if len(parts) != len(given) + 1:
                continue
            pairs = list(zip(parts, given, strict=False))
            if all(part in _FIELDS or part == word for part, word in pairs):
                names = {
                    _FIELDS[part]: decode_path_part(word) for part, word in pairs if part in _FIELDS
                }
                fitting.append((parts[-1], found, PathNames(_style_of(parts), **names)))
        return fitting


def _style_of(parts: list[str]) -> PathStyle:
    if parts[0] == "riak":
        return PathStyle.OLD
    return PathStyle.TYPES if "{bucket_type}" in parts else PathStyle.BUCKETS


def split_query(raw_path: str) -> tuple[str, str]:
    """The path and the query of a request, without a fragment."""
    path, _, query = raw_path.partition("#")[0].partition("?")
    return path, query


def is_data_path(raw_path: str) -> bool:
    """Whether a request is for data, in any spelling that `PathTable` accepts."""
    path = raw_path if raw_path.startswith("/") else without_authority(raw_path)
    return f"/{path.lstrip('/')}".startswith(DATA_PATHS)


def decode_path_part(part: str) -> bytes:
    """A part of a path as bytes: `%XX` is decoded, `+` is a space; malformed `%` are kept."""
    if "+" in part:
        part = part.replace("+", " ")
    if "%" in part:
        return unquote_to_bytes(part.encode("utf-8", "surrogateescape"))
    return part.encode("utf-8", "surrogateescape")


def without_authority(path: str) -> str:
    """The path of a full URL, without its scheme and host. Proxies send such URLs."""
    scheme, separator, rest = path.partition("://")
    if separator and scheme.lower() in ("http", "https"):
        return "/" + rest.partition("/")[2]
    return "/" + path
