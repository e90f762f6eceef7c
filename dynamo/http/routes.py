"""Maps paths to resources: those of Riak's HTTP API, and `/admin`. Pure.

    /riak/B[/K]                      the old style
    /buckets/B/keys[/K], /props      the default bucket type
    /buckets/B/keys/K/preflist       the preference list of a key
    /types/T/buckets/B/...           any bucket type; /types/default is the default one

A path is split at slashes, empty parts are dropped, and then each part is decoded. So `%2F` is a
slash within a name, and doubled or trailing slashes are ignored. Names are bytes.
"""

import enum
from functools import lru_cache
from typing import Final
from urllib.parse import unquote_to_bytes

import msgspec
from msgspec.structs import replace

from dynamo.core.ids import DEFAULT_BUCKET_TYPE

DATA_PATHS: Final = ("/buckets", "/types", "/riak")
"""How the paths of data begin. An overloaded node still answers the others (`/ping`, `/stats`,
`/metrics`, `/admin`): operators need them then, and they cost little."""


class Resource(enum.IntEnum):
    """What a path can name. Unlike a plain enum, it is hashed without a call of Python code."""

    ROOT = enum.auto()
    PING = enum.auto()
    STATS = enum.auto()
    METRICS = enum.auto()
    DESCRIPTION = enum.auto()
    OBJECT = enum.auto()
    PREFLIST = enum.auto()
    KEYS = enum.auto()
    BUCKETS = enum.auto()
    OLD_BUCKET = enum.auto()
    BUCKET_PROPERTIES = enum.auto()
    TYPE_PROPERTIES = enum.auto()
    CONSOLE = enum.auto()
    CONSOLE_FILE = enum.auto()
    ADMIN_REPORT = enum.auto()
    ADMIN_COPIES = enum.auto()
    ADMIN_ME = enum.auto()
    ADMIN_MEMBERS = enum.auto()
    ADMIN_MEMBER = enum.auto()
    ADMIN_RING = enum.auto()
    ADMIN_PLACEMENT = enum.auto()
    ADMIN_CLUSTER = enum.auto()
    ADMIN_CLUSTER_PLANS = enum.auto()
    ADMIN_CLUSTER_COMMIT = enum.auto()
    ADMIN_CLUSTER_ABORT = enum.auto()
    ADMIN_LOCATE = enum.auto()
    ADMIN_LOCAL = enum.auto()
    ADMIN_HINTS = enum.auto()
    ADMIN_HINTS_WAIT = enum.auto()
    ADMIN_DIVERGENCE = enum.auto()
    ADMIN_TOMBSTONES = enum.auto()
    ADMIN_BUCKET_TYPES = enum.auto()
    ADMIN_BUCKET_TYPE = enum.auto()
    ADMIN_BUCKET_TYPE_ACTIVATE = enum.auto()


class Style(enum.IntEnum):
    """The three styles of paths. Paths in an answer have the style of the request's path."""

    OLD = enum.auto()
    BUCKETS = enum.auto()
    TYPES = enum.auto()


class Target(msgspec.Struct, frozen=True):
    """The names in a path; those that it lacks are empty."""

    style: Style = Style.BUCKETS
    bucket_type: bytes = DEFAULT_BUCKET_TYPE
    bucket: bytes = b""
    key: bytes = b""


Route = tuple[Resource, Target]

_CACHED_CHARS_MAX: Final = 512
_NO_TARGET = Target()
_ONE_PART = {
    "console": Resource.CONSOLE,
    "ping": Resource.PING,
    "stats": Resource.STATS,
    "metrics": Resource.METRICS,
    "openapi.json": Resource.DESCRIPTION,
    "buckets": Resource.BUCKETS,
}
_ADMIN: dict[tuple[str, ...], Resource] = {
    ("members",): Resource.ADMIN_MEMBERS,
    ("ring",): Resource.ADMIN_RING,
    ("placement",): Resource.ADMIN_PLACEMENT,
    ("cluster",): Resource.ADMIN_CLUSTER,
    ("cluster", "plans"): Resource.ADMIN_CLUSTER_PLANS,
    ("cluster", "commit"): Resource.ADMIN_CLUSTER_COMMIT,
    ("cluster", "abort"): Resource.ADMIN_CLUSTER_ABORT,
    ("hints",): Resource.ADMIN_HINTS,
    ("hints", "wait"): Resource.ADMIN_HINTS_WAIT,
    ("divergence",): Resource.ADMIN_DIVERGENCE,
    ("tombstones",): Resource.ADMIN_TOMBSTONES,
    ("bucket-types",): Resource.ADMIN_BUCKET_TYPES,
    ("me",): Resource.ADMIN_ME,
}
_ADMIN_REPORTS = {"health", "history", "traffic", "partitions", "moves", "comparison"} | {
    f"each/{what}" for what in ("stats", "hints", "tombstones")
}
_ADMIN_OF_KEY = {
    "locate": Resource.ADMIN_LOCATE,
    "local": Resource.ADMIN_LOCAL,
    "copies": Resource.ADMIN_COPIES,
}


def split_query(raw_path: str) -> tuple[str, str]:
    """The path and the query of a request, without a fragment."""
    if "?" not in raw_path and "#" not in raw_path:
        return raw_path, ""
    path, _, query = raw_path.partition("#")[0].partition("?")
    return path, query


def is_data_path(raw_path: str) -> bool:
    """Whether a request is for data, in any spelling that `resolve` accepts."""
    path = raw_path if raw_path.startswith("/") else _without_authority(raw_path)
    return f"/{path.lstrip('/')}".startswith(DATA_PATHS)


def resolve(path: str) -> Route | None:
    """The resource and the names in a path; None if there is no such resource.

    Args:
        path: as it was sent, without the query.
    """
    parent, _, last = path.rpartition("/")
    if last and len(parent) <= _CACHED_CHARS_MAX and (route := _object_below(parent)):
        resource, target = route
        return resource, Target(target.style, target.bucket_type, target.bucket, decode(last))
    return _resolve(path)


@lru_cache(maxsize=1024)
def _object_below(parent: str) -> Route | None:
    """The route of any object below this path, so that a bucket's part is resolved only once."""
    route = _resolve(f"{parent}/key")
    return route if route and route[0] is Resource.OBJECT else None


def _resolve(path: str) -> Route | None:
    if not path.startswith("/"):
        path = _without_authority(path)
    match [part for part in path.split("/") if part]:
        case ["buckets", bucket, "keys", key]:
            target = Target(Style.BUCKETS, DEFAULT_BUCKET_TYPE, decode(bucket), decode(key))
            return Resource.OBJECT, target
        case ["buckets", bucket, "keys", key, "preflist"]:
            return Resource.PREFLIST, Target(bucket=decode(bucket), key=decode(key))
        case ["types", bucket_type, *rest]:
            return _typed(decode(bucket_type), rest)
        case ["buckets", bucket, kind]:
            return _in_bucket(Target(bucket=decode(bucket)), kind)
        case ["riak", *names] if len(names) <= 2:
            return _old([decode(name) for name in names])
        case ["admin", report, *names]:
            return _admin(report, names)
        case ["console", folder, file]:
            return Resource.CONSOLE_FILE, Target(bucket=decode(folder), key=decode(file))
        case [word] if word in _ONE_PART:
            return _ONE_PART[word], _NO_TARGET
        case []:
            return Resource.ROOT, _NO_TARGET
    return None


def decode(part: str) -> bytes:
    """A part of a path as bytes: `%XX` is decoded, `+` is a space; malformed `%` are kept."""
    if "+" in part:
        part = part.replace("+", " ")
    if "%" in part:
        return unquote_to_bytes(part.encode("utf-8", "surrogateescape"))
    return part.encode("utf-8", "surrogateescape")


def _without_authority(path: str) -> str:
    """The path without scheme and host, which requests through a proxy have."""
    scheme, separator, rest = path.partition("://")
    if separator and scheme.lower() in ("http", "https"):
        return "/" + rest.partition("/")[2]
    return "/" + path


def _typed(bucket_type: bytes, rest: list[str]) -> Route | None:
    target = Target(Style.TYPES, bucket_type)
    match rest:
        case ["buckets", bucket, "keys", key]:
            return Resource.OBJECT, replace(target, bucket=decode(bucket), key=decode(key))
        case ["buckets", bucket, "keys", key, "preflist"]:
            return Resource.PREFLIST, replace(target, bucket=decode(bucket), key=decode(key))
        case ["buckets", bucket, kind]:
            return _in_bucket(replace(target, bucket=decode(bucket)), kind)
        case ["buckets"]:
            return Resource.BUCKETS, target
        case ["props"]:
            return Resource.TYPE_PROPERTIES, target
    return None


def _in_bucket(target: Target, kind: str) -> Route | None:
    if kind == "keys":
        return Resource.KEYS, target
    if kind == "props":
        return Resource.BUCKET_PROPERTIES, target
    return None


def _old(names: list[bytes]) -> Route:
    target = Target(Style.OLD, DEFAULT_BUCKET_TYPE, *names)
    if len(names) == 2:
        return Resource.OBJECT, target
    return (Resource.OLD_BUCKET if names else Resource.BUCKETS), target


def _admin(report: str, names: list[str]) -> Route | None:
    """`/admin/...`; a key follows as `B/K`, as `T/B/K`, or as the whole path of an object."""
    if (resource := _ADMIN.get((report, *names))) is not None:
        return resource, _NO_TARGET
    if report == "members" and len(names) == 1:
        return Resource.ADMIN_MEMBER, Target(key=decode(names[0]))
    if report == "bucket-types":
        return _admin_bucket_type(names)
    if (name := "/".join([report, *names])) in _ADMIN_REPORTS:
        return Resource.ADMIN_REPORT, Target(key=name.encode())
    if (resource := _ADMIN_OF_KEY.get(report)) is None:
        return None
    match names:
        case [bucket, key]:
            return resource, Target(bucket=decode(bucket), key=decode(key))
        case [bucket_type, bucket, key]:
            return resource, Target(Style.TYPES, decode(bucket_type), decode(bucket), decode(key))
        case ["buckets", _, "keys", _] | ["types", _, "buckets", _, "keys", _]:
            route = resolve("/" + "/".join(names))
            return None if route is None else (resource, route[1])
    return None


def _admin_bucket_type(names: list[str]) -> Route | None:
    """`/admin/bucket-types/T` and `/admin/bucket-types/T/activate`."""
    match names:
        case [bucket_type]:
            return Resource.ADMIN_BUCKET_TYPE, Target(Style.TYPES, decode(bucket_type))
        case [bucket_type, "activate"]:
            return Resource.ADMIN_BUCKET_TYPE_ACTIVATE, Target(Style.TYPES, decode(bucket_type))
    return None
