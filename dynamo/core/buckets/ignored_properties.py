"""Finds the bucket properties that would have no effect, so that they can be refused.

These rules apply to what a request or a settings file sets. They never apply to stored properties
or to a dump, which may come from a release that accepted anything.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    GROUP_SEPARATOR,
    READ_ONLY,
    coerce_properties,
    intended_property_changes,
    is_written_back,
    known_property_names,
)
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.support.typos import suggested_name

CUSTOM_PREFIX: Final = "x_"
"""The prefix of the properties in which applications keep their own data."""

_HOOKS: Final = frozenset({"precommit", "postcommit"})

_RIAK_TUNING: Final = frozenset(
    {
        *("backend", "chash_keyfun", "linkfun", "stat_tracked", "sync_on_write"),
        *("big_vclock", "old_vclock", "small_vclock", "young_vclock"),
    }
)

RIAK_ONLY: Final = _HOOKS | _RIAK_TUNING
"""Riak's properties for features that this store does not have."""

_DISABLED_IN_RIAK: Final = {"search": False, "search_index": "_dont_index_", "repl": False}
"""The values with which Riak's clients disable other features that this store does not have."""

_NEED_A_TYPE: Final = frozenset({"active", "claimant", "datatype", GROUP_SEPARATOR})
_LAST_WRITE_WINS: Final = ("last_write_wins", "write_once")

_NO_DEFAULT_TTL: Final = "Redis keys have no default TTL; remove it, and use SET EX or EXPIRE"
_NO_POLICY: Final = "a Redis database has no conflict policy; remove it"
_NOT_FOR_REDIS: Final[Mapping[str, tuple[object, str]]] = {
    "ttl_s": (0, _NO_DEFAULT_TTL),
    "ttl_jitter": (0, _NO_DEFAULT_TTL),
    "allow_mult": (True, _NO_POLICY),
    "last_write_wins": (False, _NO_POLICY),
    "write_once": (False, "Redis commands can overwrite any key; remove it, and use SET NX"),
    "datatype": (None, "each Redis key has its own data type; remove it"),
    GROUP_SEPARATOR: (None, "the keys of Redis databases cannot be grouped; remove it"),
    "rw": (DEFAULTS["rw"], "Redis commands delete with r and w; set those instead"),
}
"""The only value of each property that describes a Redis database, and the error for others."""

_NAME_CHARS_MAX: Final = 40
_ERRORS_MAX: Final = 16


def ignored_property_errors(
    bucket: Bucket,
    given: Mapping[str, object],
    before: Mapping[str, object],
    *,
    allow_unknown: bool = False,
) -> dict[str, str]:
    """An error for each of the first properties in `given` that would have no effect.

    Args:
        bucket: the bucket or type that they are set on.
        given: the properties, as a client has sent them.
        before: all of its properties before the change, as clients see them.
        allow_unknown: accept unknown names without `CUSTOM_PREFIX`.
    """
    changes = intended_property_changes(coerce_properties(given)[0], before)
    after = {**before, **changes}
    known = known_property_names()

    def error_of(name: str) -> str | None:
        if name in READ_ONLY:
            # In a complete set, it may merely have changed since it was read.
            is_harmless = is_written_back(given) or given[name] == before.get(name)
            return None if is_harmless else f"it is read-only; set {READ_ONLY[name]} instead"
        if name not in changes:
            return None
        if name == "name":
            own = (bucket.bucket or bucket.bucket_type).decode("utf-8", "surrogateescape")
            return None if given[name] == own else "buckets and types cannot be renamed; remove it"
        if name in known:
            return _why_ineffective(name, after, bucket)
        if allow_unknown or name in before or name.startswith(CUSTOM_PREFIX):
            return None
        return _why_unknown(name, given[name])

    errors = ((name, error) for name in given if (error := error_of(name)))
    return dict(islice(errors, _ERRORS_MAX))


def _why_unknown(name: str, value: object) -> str | None:
    if name in _DISABLED_IN_RIAK:
        is_disabled = value == _DISABLED_IN_RIAK[name]
        return None if is_disabled else "this feature of Riak is not supported; remove it"
    if meant := suggested_name(name[:_NAME_CHARS_MAX], sorted(known_property_names())):
        return f"unknown property; did you mean {meant}?"
    return f"unknown property; to store your own data, begin its name with {CUSTOM_PREFIX}"


def _why_ineffective(name: str, properties: Mapping[str, object], bucket: Bucket) -> str | None:
    value = properties[name]
    datatype = properties.get("datatype")
    if bucket.bucket_type == REDIS_TYPE and name in _NOT_FOR_REDIS:
        neutral, error = _NOT_FOR_REDIS[name]
        return None if value == neutral else error
    if not value:
        return None
    if name in _HOOKS:
        return "commit hooks are never run; remove it, and do that work in the application"
    if name in _NEED_A_TYPE and bucket.bucket_type == DEFAULT_BUCKET_TYPE:
        return "it requires a bucket type; remove it, or create a type"
    if name == "hll_precision" and datatype != "hll":
        return "it requires a bucket type with the datatype hll; remove it"
    if name == "allow_mult" and (winner := next(filter(properties.get, _LAST_WRITE_WINS), None)):
        return f"{winner} overrides it; set only one of them to true"
    if datatype and bucket.bucket_type != DEFAULT_BUCKET_TYPE:
        if name == "last_write_wins":
            return "a data type merges concurrent updates; remove it"
        if name == "compression":
            return "data types are never compressed; remove it"
    return None


def why_property_is_harmless(
    name: str, properties: Mapping[str, object], *, typed: bool
) -> str | None:
    """Why an accepted tuning property of Riak has no effect; None for any other property.

    Args:
        name: a property that a client has set.
        properties: all properties of the bucket or type, including that one.
        typed: false for the default type and its buckets.
    """
    value = properties.get(name)
    if name in _RIAK_TUNING and value != DEFAULTS.get(name):
        return "only Riak uses it"
    # `last_write_wins` requires `dvv_enabled` to be false, so that combination is deliberate.
    if (
        name == "dvv_enabled"
        and typed
        and not (value or any(map(properties.get, _LAST_WRITE_WINS)))
    ):
        return "dotted version vectors are always enabled"
    return None
