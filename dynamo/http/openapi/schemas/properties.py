"""Schemas of the properties of buckets and bucket types. Pure.

They are made from the rules that check properties, so a new property is described at once.
"""

from collections.abc import Mapping
from typing import Final

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.property_rules import (
    BOOLEANS,
    CONFLICT_POLICY,
    COUNT_MAX,
    DEFAULTS,
    DW_REQUIRED,
    POSITIVES,
    QUORUM_WORDS,
    QUORUMS,
    QUORUMS_FROM_0,
    describe_allowed_values,
    known_property_names,
)
from dynamo.core.expiry.ttl import TTL_S_MAX, TTL_S_MIN
from dynamo.core.quorums.quorum import N_MAX
from dynamo.http.openapi.parts import (
    FLAG,
    TEXT,
    Json,
    described_schema,
    map_schema,
    object_schema,
    schema_ref,
)


def _whole_number(lowest: int, highest: int) -> Json:
    return {"type": "integer", "minimum": lowest, "maximum": highest}


def _count_or_word(lowest: int) -> Json:
    """The schema of a quorum: a number, or a word such as "all"."""
    return {
        "oneOf": [
            _whole_number(lowest, COUNT_MAX),
            {"type": "string", "enum": sorted(QUORUM_WORDS)},
        ]
    }


TTL_S: Final[Json] = {
    "anyOf": [
        {"type": "number", "minimum": TTL_S_MIN, "maximum": TTL_S_MAX},
        {"type": "number", "enum": [0]},
    ]
}
TTL_JITTER: Final[Json] = {"type": "number", "minimum": 0, "exclusiveMaximum": 1}

_SHOWN: Final[Mapping[str, Json]] = {
    **dict.fromkeys(BOOLEANS, FLAG),
    **dict.fromkeys(POSITIVES, _whole_number(1, COUNT_MAX)),
    **dict.fromkeys(QUORUMS, _count_or_word(1)),
    **dict.fromkeys(QUORUMS_FROM_0, _count_or_word(0)),
    "n_val": _whole_number(1, N_MAX),
    "sync_on_write": {"type": "string", "enum": ["backend", "one", "all"]},
    "hll_precision": _whole_number(4, 16),
    "compression": {"type": "boolean"},
    "eviction": {"type": "string", "enum": [policy.value for policy in EvictionPolicy]},
    "group_separator": {"type": "string", "minLength": 1, "maxLength": 1},
    "independent_keys": {"type": "boolean"},
    "linearizable_reads": {"type": "boolean"},
    "ttl_s": TTL_S,
    "ttl_jitter": TTL_JITTER,
}
_LENIENT_BOOLEAN: Final[Json] = {
    "anyOf": [
        FLAG,
        {"type": "integer"},
        {"type": "string", "pattern": "^([Tt][Rr][Uu][Ee]|[Ff][Aa][Ll][Ss][Ee])$"},
    ]
}

_USES: Final = {
    "active": "Whether the bucket type can be used. Applies only to types.",
    "allow_mult": "If true, a write without a context adds a sibling. If explicitly false, reads"
    " return only the newest value. If it was never set, see `conflict_policy`.",
    "backend": "Stored for compatibility with Riak. It has no effect.",
    "basic_quorum": (
        "With `notfound_ok` disabled, whether a read ends once a majority of replicas"
        " reply 'not found'."
    ),
    "big_vclock": "Stored for compatibility with Riak. Contexts are never pruned.",
    "chash_keyfun": ("Stored for compatibility with Riak. The hash function cannot be changed."),
    "claimant": ("The node on which the bucket type was created. Applies only to types."),
    "compression": ("Whether new values are compressed if that saves space. Enabled by default."),
    "consistent": (
        "Whether reads and writes are linearizable. It can be set only when the type is created."
    ),
    "datatype": ("The data type of all keys. It can be set only when the type is created."),
    "dvv_enabled": ("Stored for compatibility with Riak. Dotted version vectors are always used."),
    "dw": "The number of replicas that must commit a write to disk.",
    "eviction": "Which keys a node deletes when its disk is nearly full.",
    "group_separator": (
        "Keys with the same text before this character form a group, and share their replicas. It"
        " can be set only when a bucket type is created."
    ),
    "hll_precision": (
        "The base-2 logarithm of a HyperLogLog's size in bytes. It can only be lowered."
    ),
    "independent_keys": (
        "Whether Redis commands use different keys concurrently, which is faster, but gives up"
        " their order and the atomicity of MULTI, MSET, DEL and MGET."
    ),
    "last_write_wins": (
        "Whether timestamps decide between concurrent values. The other values are lost."
    ),
    "linearizable_reads": (
        "Whether Redis reads are linearizable. In an ordered database, the default is true."
    ),
    "linkfun": "Stored for compatibility with Riak. It has no effect.",
    "n_val": "The number of replicas of each key.",
    "node_confirms": (
        "The number of distinct machines that must respond to a read or store a write."
    ),
    "notfound_ok": ("Whether a replica's 'not found' reply counts towards the read quorum."),
    "old_vclock": "Stored for compatibility with Riak. Contexts are never pruned.",
    "postcommit": "Must be empty, because commit hooks are not supported.",
    "pr": ("The number of primaries that must respond to a read. Stand-ins do not count."),
    "precommit": "Must be empty, because commit hooks are not supported.",
    "pw": ("The number of primaries that must store a write. Stand-ins do not count."),
    "r": "The number of replicas that must respond to a read.",
    "rw": ("If set explicitly, replaces `r` and `w` for deletes that specify neither."),
    "sloppy_quorum": "Whether stand-ins (fallback nodes) replace unreachable primaries.",
    "small_vclock": "Stored for compatibility with Riak. Contexts are never pruned.",
    "stat_tracked": "Stored for compatibility with Riak. It has no effect.",
    "sync_on_write": "Stored for compatibility with Riak. Durability is a node setting.",
    "ttl_jitter": (
        "The maximum fraction by which each value's TTL is randomly shortened or lengthened."
    ),
    "ttl_s": "The default TTL in seconds, for writes that do not specify `ttl_s`.",
    "w": "The number of replicas that must store a write.",
    "write_once": ("Behaves like `last_write_wins`. It can be set only when the type is created."),
    "young_vclock": "Stored for compatibility with Riak. Contexts are never pruned.",
}


def _properties_schema() -> Json:
    shown: dict[str, object] = {
        "name": described_schema("The name of the bucket. Omitted for bucket types.", TEXT),
        CONFLICT_POLICY: described_schema(
            "Read-only. The policy that applies to concurrent writes: `causal` by default,"
            " `siblings` with `allow_mult=true`, `latest` with an explicit `allow_mult=false`,"
            " `last_write_wins` or `consistent`.",
            TEXT,
        ),
        DW_REQUIRED: described_schema(
            "Read-only. True if `dw` was set to `quorum`, and false if `dw` is built in and exceeds"
            " `w`. Otherwise omitted.",
            FLAG,
        ),
    }
    for name in sorted(known_property_names()):
        default = {"default": DEFAULTS[name]} if name in DEFAULTS else {}
        shown[name] = {**_SHOWN.get(name, {}), "description": _describe_property(name), **default}
    return {
        "type": "object",
        "description": (
            "All properties of a bucket or type. Names that begin with `x_` are the application's."
        ),
        "properties": shown,
    }


def _changes_schema() -> Json:
    taken = {
        name: described_schema(
            _describe_property(name), _LENIENT_BOOLEAN if name in BOOLEANS else _SHOWN.get(name, {})
        )
        for name in sorted(known_property_names())
    }
    return {
        "type": "object",
        "description": "The properties to change. All others keep their values.",
        "properties": taken,
    }


def _describe_property(name: str) -> str:
    checked = name in _SHOWN
    return f"{_USES[name]} Must be {describe_allowed_values(name)}." if checked else _USES[name]


SCHEMAS: Final[Mapping[str, Json]] = {
    "Properties": _properties_schema(),
    "ShownProperties": object_schema(
        "The response to a request for properties.", {"props": schema_ref("Properties")}
    ),
    "PropertyChanges": _changes_schema(),
    "ChangedProperties": {
        "type": "object",
        "description": "A request to change properties.",
        "properties": {"props": schema_ref("PropertyChanges")},
        "required": ["props"],
    },
    "Reasons": described_schema(
        "The error for each rejected property, or a single error code for the bucket type.",
        {"anyOf": [map_schema(TEXT, "The error for each property."), TEXT]},
    ),
}
