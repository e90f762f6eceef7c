"""Schemas of the properties of buckets and bucket types. Pure.

They are made from the rules that check properties, so a new property is described at once.
"""

from collections.abc import Mapping
from typing import Final

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.property_rules import (
    BOOLEANS,
    COUNT_MAX,
    DEFAULTS,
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
    "eviction": {"type": "string", "enum": [one.value for one in EvictionPolicy]},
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
    "active": "Whether the bucket type can be used; types only.",
    "allow_mult": "Whether concurrent values are kept and shown as siblings.",
    "backend": "Kept and shown, without effect here.",
    "basic_quorum": "Whether a read without `notfound_ok` gives up at a majority of not-founds.",
    "big_vclock": "Kept and shown; contexts are not pruned here.",
    "chash_keyfun": "Kept and shown; keys are placed by one hash here.",
    "claimant": "The node through which the bucket type was made; types only.",
    "compression": "Whether new values are stored compressed where that pays; true unless set.",
    "consistent": "Whether reads and writes of a key are linearizable; set when the type is made.",
    "datatype": "Set when the bucket type is created.",
    "dvv_enabled": "Kept and shown; contexts are dotted version vectors always.",
    "dw": "Replicas that must hold a write on disk.",
    "eviction": "Which keys a node deletes when its disk is nearly full.",
    "hll_precision": "A HyperLogLog takes 2 to this power of bytes; it can only be lowered.",
    "last_write_wins": "Whether clocks decide between concurrent values, which loses some.",
    "linearizable_reads": "Whether the reads of Redis clients go through the key's coordinator.",
    "linkfun": "Kept and shown, without effect here.",
    "n_val": "Replicas of each key.",
    "node_confirms": "Distinct machines that must answer a read or hold a write.",
    "notfound_ok": "Whether 'I hold nothing' is a good answer to a read.",
    "old_vclock": "Kept and shown; contexts are not pruned here.",
    "postcommit": "Kept and shown; hooks are not run here.",
    "pr": "Primaries that must answer a read.",
    "precommit": "Kept and shown; hooks are not run here.",
    "pw": "Primaries that must hold a write.",
    "r": "Replicas that must answer a read.",
    "rw": "In place of `r` and `w` for a delete that gives neither, once somebody has set it.",
    "sloppy_quorum": "Whether stand-ins take the place of primaries that cannot be reached.",
    "small_vclock": "Kept and shown; contexts are not pruned here.",
    "stat_tracked": "Kept and shown, without effect here.",
    "sync_on_write": "Kept and shown; how writes reach the disk is a setting of the node.",
    "ttl_jitter": "The share of `ttl_s` by which each value's time is drawn shorter or longer.",
    "ttl_s": "How long values live whose write gives no `ttl_s`.",
    "w": "Replicas that must hold a write.",
    "write_once": "Acts as `last_write_wins`; set when the bucket type is created.",
    "young_vclock": "Kept and shown; contexts are not pruned here.",
}


def _properties_schema() -> Json:
    shown: dict[str, object] = {
        "name": described_schema("The bucket's name; not among the properties of a type.", TEXT)
    }
    for name in sorted(known_property_names()):
        default = {"default": DEFAULTS[name]} if name in DEFAULTS else {}
        shown[name] = {**_SHOWN.get(name, {}), "description": _describe_property(name), **default}
    return {
        "type": "object",
        "description": "All properties of a bucket or type; names not listed are kept and shown.",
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
        "description": "The properties to change; all others stay as they are.",
        "properties": taken,
    }


def _describe_property(name: str) -> str:
    checked = name in _SHOWN
    return f"{_USES[name]} Takes {describe_allowed_values(name)}." if checked else _USES[name]


SCHEMAS: Final[Mapping[str, Json]] = {
    "Properties": _properties_schema(),
    "ShownProperties": object_schema(
        "What GET of properties shows.", {"props": schema_ref("Properties")}
    ),
    "PropertyChanges": _changes_schema(),
    "ChangedProperties": {
        "type": "object",
        "description": "What PUT of properties takes.",
        "properties": {"props": schema_ref("PropertyChanges")},
        "required": ["props"],
    },
    "Reasons": described_schema(
        "Why properties are refused, by name; or one word about the type.",
        {"anyOf": [map_schema(TEXT, "Property to reason."), TEXT]},
    ),
}
