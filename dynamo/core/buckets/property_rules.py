"""The names, defaults and allowed values of bucket properties.

Except for those that `non_riak_property_errors` checks, the properties are Riak's, and so are the
conversions and error texts: its clients read the properties of a bucket, change one and write the
whole set back. `ignored_properties.py` decides which properties without effect are accepted.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import cast

from dynamo.core.buckets.eviction import (
    ALLOWED_EVICTION,
    EvictionPolicy,
    eviction_errors,
    eviction_of,
)
from dynamo.core.cluster.gossip_record_json import to_json_text
from dynamo.core.expiry.ttl import ALLOWED, lifetime_errors
from dynamo.core.quorums.quorum import N_MAX, majority, quorum_to_replica_count

COUNT_MAX = 2**31
"""The highest whole number accepted; some clients read them into 32 bits."""

QUORUM_WORDS = frozenset({"one", "quorum", "all"})
DATATYPES = frozenset({"counter", "set", "map", "hll", "gset"})

DEFAULTS: Mapping[str, object] = {
    "allow_mult": False,
    "basic_quorum": False,
    "big_vclock": 50,
    "chash_keyfun": {"mod": "riak_core_util", "fun": "chash_std_keyfun"},
    "dvv_enabled": False,
    "dw": "quorum",
    "last_write_wins": False,
    "linkfun": {"mod": "riak_kv_wm_link_walker", "fun": "mapreduce_linkfun"},
    "n_val": 3,
    "node_confirms": 0,
    "notfound_ok": True,
    "old_vclock": 86400,
    "postcommit": [],
    "pr": 0,
    "precommit": [],
    "pw": 0,
    "r": "quorum",
    "rw": "quorum",
    "sloppy_quorum": True,
    "small_vclock": 50,
    "sync_on_write": "backend",
    "w": "quorum",
    "write_once": False,
    "young_vclock": 20,
}
"""The defaults of buckets without a type."""

TYPE_DEFAULTS: Mapping[str, object] = {
    **DEFAULTS,
    "allow_mult": True,
    "dvv_enabled": True,
    "active": True,
}
"""The defaults of buckets with a type."""

CONFLICT_POLICY = "conflict_policy"
DW_REQUIRED = "dw_required"

READ_ONLY: Mapping[str, str] = {CONFLICT_POLICY: "allow_mult or last_write_wins", DW_REQUIRED: "dw"}
"""The properties that `Properties.reported` derives, and from which. They are never stored."""

DEPTH_MAX = 32
"""The deepest nesting of lists and objects in a property's value; Riak's own have 3 levels."""

HLL_PRECISION = 14
"""The default `hll_precision` of bucket types with the datatype `hll` (HyperLogLog)."""

CONSISTENT_DEFAULTS: Mapping[str, object] = {"allow_mult": False, "sloppy_quorum": False}
"""Where the defaults of a consistent type differ from those of other types."""

GROUP_SEPARATOR = "group_separator"

_GROUPED_DEFAULTS: Mapping[str, object] = {"allow_mult": False, "dvv_enabled": False}
"""A grouped type of plain objects has the conflict policy of buckets without a type."""

_NOT_IN_CONSISTENT_BUCKETS = ("allow_mult", "last_write_wins", "write_once", "sloppy_quorum")

_SET_AT_CREATION = ("write_once", "consistent")

_NON_RIAK_FLAGS = ("compression", "independent_keys", "linearizable_reads")

_NAMES_WITHOUT_CHECK = frozenset(
    {"backend", "claimant", "datatype", "eviction", GROUP_SEPARATOR, *_NON_RIAK_FLAGS, *ALLOWED}
)
"""Properties that are not validated when loaded, since earlier releases stored any value.

`non_riak_property_errors` validates some of them when a client sets them.
"""


def non_riak_property_errors(given: Mapping[str, object]) -> dict[str, str]:
    """Validate the properties that Riak lacks, when they are set. Returns errors by property."""
    errors = lifetime_errors(given) | eviction_errors(given)
    for name in _NON_RIAK_FLAGS:
        if not isinstance(given.get(name, False), bool):
            errors[name] = "must be true or false"
    if GROUP_SEPARATOR in given and not group_separator_of(given):
        errors[GROUP_SEPARATOR] = f"must be {describe_allowed_values(GROUP_SEPARATOR)}"
    return errors


def group_separator_of(given: Mapping[str, object]) -> bytes:
    """The `group_separator` among the properties of a new type; b"" if there is no valid one."""
    value = given.get(GROUP_SEPARATOR)
    return value.encode() if isinstance(value, str) and len(value) == 1 and value.isascii() else b""


def coerce_properties(properties: Mapping[str, object]) -> tuple[dict[str, object], dict[str, str]]:
    """Check each property by itself and convert its value to the stored form.

    Returns:
        The valid properties, and the errors of the others by name.
    """
    good: dict[str, object] = {}
    reasons: dict[str, str] = {}
    for name, value in properties.items():
        if name in READ_ONLY:  # a client may write back what it has read
            continue
        check = _CHECKS.get(name)
        try:
            good[name] = _coerce_opaque(value) if check is None else check(value)
        except ValueError as refusal:
            reasons[name] = str(refusal)
    return good, reasons


def find_contradictions(properties: Mapping[str, object], *, typed: bool) -> dict[str, str]:
    """Find properties that are each valid but contradict each other. Returns errors by property.

    Args:
        properties: all properties of a bucket.
        typed: the bucket has a type; `datatype` has no meaning for others.
    """
    reasons: dict[str, str] = {}
    if properties["last_write_wins"] and properties["dvv_enabled"]:
        reasons["dvv_enabled"] = "If last_write_wins is true, dvv_enabled must be false"
    if properties.get("consistent"):
        reasons |= (
            _inconsistencies(properties) if typed else {"consistent": "requires a bucket type"}
        )
    datatype = properties.get("datatype")
    if typed and datatype is not None:
        if not isinstance(datatype, str) or datatype not in DATATYPES:
            reasons["datatype"] = f"{datatype!r:.80} not supported for bucket datatype property"
        elif properties["write_once"]:
            reasons["datatype"] = "Write once buckets must not have datatype defined"
        if not (properties["allow_mult"] or properties.get("consistent")):
            reasons["allow_mult"] = "Data Type buckets must be allow_mult=true"
    return reasons


def _inconsistencies(properties: Mapping[str, object]) -> dict[str, str]:
    """An error for each property that would break a consistent bucket's guarantees."""
    reasons = {
        name: "must be false in a consistent bucket, because a majority orders all writes to a key"
        for name in _NOT_IN_CONSISTENT_BUCKETS
        if properties[name]
    }
    if properties.get("datatype") is not None:
        reasons["datatype"] = "consistent buckets support only plain objects"
    if eviction_of(properties) is not EvictionPolicy.NONE:
        reasons["eviction"] = (
            "consistent buckets do not support eviction; keys can only be deleted or expire"
        )
    n_val = cast(int, properties["n_val"])
    for name in QUORUMS:
        if quorum_to_replica_count(cast(int | str, properties[name]), n_val) < majority(n_val):
            reasons[name] = (
                f'must be a majority of n_val {n_val} in a consistent bucket: use "quorum"'
            )
    return reasons


def with_type_defaults(given: Mapping[str, object], separator: bytes = b"") -> dict[str, object]:
    """All properties of a bucket type, given the valid ones that its creator set."""
    made = dict(TYPE_DEFAULTS)
    if given.get("consistent"):
        made |= CONSISTENT_DEFAULTS
    elif separator and not given.get("datatype"):
        made |= _GROUPED_DEFAULTS
    made |= given
    if made.get("datatype") == "hll":
        made.setdefault("hll_precision", HLL_PRECISION)
    return made


def type_creation_errors(given: Mapping[str, object]) -> dict[str, str]:
    """Validate the properties of a new bucket type. Returns errors by property."""
    good, reasons = coerce_properties(given)
    made = with_type_defaults(good, group_separator_of(good))
    reasons |= find_contradictions(made, typed=True) | non_riak_property_errors(good)
    if "active" in given:
        reasons["active"] = "Cannot modify active property"
    if "claimant" in given:
        reasons["claimant"] = "Invalid claimant"
    return reasons


def is_written_back(given: Mapping[str, object]) -> bool:
    """Whether `given` is a complete set of properties, such as a client has read."""
    return DEFAULTS.keys() <= given.keys()


def intended_property_changes(
    given: Mapping[str, object], current: Mapping[str, object]
) -> Mapping[str, object]:
    """The properties in `given` that a client means to change.

    Riak's clients read all properties, change one and write the whole set back. Storing the
    unchanged ones too would undo changes that other clients make meanwhile. Each node reports
    itself as the `claimant` of a configured type, so a different one is not a change either.
    """
    if not is_written_back(given):
        return given
    return {
        name: value
        for name, value in given.items()
        if name not in current
        or (name != "claimant" and to_json_text(value) != to_json_text(current[name]))
    }


def change_errors(
    current: Mapping[str, object],
    changes: Mapping[str, object],
    *,
    typed: bool,
    is_type: bool = False,
) -> dict[str, str]:
    """Validate changes to a bucket's or type's `current` properties. Returns errors by property.

    `typed` is false for the default type and its buckets; `is_type` is true for any whole type.
    """
    good, reasons = coerce_properties(changes)
    new = intended_property_changes(good, current)
    # Existing contradictions, caused by changes on other nodes or to the type, do not make this
    # change invalid.
    was = find_contradictions(current, typed=typed)
    made = find_contradictions(
        {**current, **new, "consistent": current.get("consistent")}, typed=typed
    )
    made = {name: why for name, why in made.items() if name in new or name not in was}
    forbidden = _forbidden_for_types if typed or is_type else _forbidden_for_all
    return made | forbidden(current, new) | non_riak_property_errors(new) | reasons


def _forbidden_for_types(
    current: Mapping[str, object], changes: Mapping[str, object]
) -> dict[str, str]:
    """An error for each property change that existing bucket types and their buckets forbid."""
    reasons = _forbidden_for_all(current, changes)
    if "claimant" in changes:
        reasons["claimant"] = "Cannot update claimant property"
    if changes.get("active", True) is not True:
        reasons["active"] = "Cannot modify active property"
    if "datatype" in changes and changes["datatype"] != current.get("datatype"):
        reasons["datatype"] = (
            "Cannot update datatype on existing bucket"
            if "datatype" in current
            else "Cannot add datatype to existing bucket"
        )
    precision = changes.get("hll_precision")
    precision_now = current.get("hll_precision")
    if isinstance(precision, int) and isinstance(precision_now, int) and precision > precision_now:
        reasons["hll_precision"] = f"Cannot increase hll_precision above {precision_now}"
    return reasons


def _forbidden_for_all(
    current: Mapping[str, object], changes: Mapping[str, object]
) -> dict[str, str]:
    """An error for each change to a property that can be set only at creation."""
    reasons = {
        name: f"cannot update {name} property"
        for name in _SET_AT_CREATION
        if name in changes and bool(changes[name]) != bool(current.get(name))
    }
    if GROUP_SEPARATOR in changes and changes[GROUP_SEPARATOR] != current.get(GROUP_SEPARATOR):
        reasons[GROUP_SEPARATOR] = (
            "can be set only when a bucket type is created, because it decides where keys are"
            " stored; create another type, and copy the keys to it"
        )
    return reasons


def known_property_names() -> frozenset[str]:
    """All properties with a meaning here or for Riak's clients."""
    return frozenset(TYPE_DEFAULTS) | frozenset(_CHECKS) | _NAMES_WITHOUT_CHECK


def describe_allowed_values(name: str) -> str:
    """A description of the values that a property accepts; for properties that have a check."""
    return _ALLOWED_VALUES[name]


# -- single values -------------------------------------------------------------------------------


def _coerce_opaque(value: object, deep: int = 0) -> object:
    """Check a value that only clients interpret, and return it unchanged.

    Only its nesting depth is limited, because JSON parsers recurse.
    """
    if deep > DEPTH_MAX:
        raise ValueError(f"nested more than {DEPTH_MAX} levels deep")
    inside: Iterable[object] = ()
    if isinstance(value, Mapping):
        inside = value.values()
    elif isinstance(value, list):
        inside = value
    for item in inside:
        _coerce_opaque(item, deep + 1)
    return value


def _coerce_boolean(value: object) -> bool:
    if isinstance(value, int):  # includes bool
        return value > 0
    if isinstance(value, str) and value.lower() in ("true", "false"):
        return value.lower() == "true"
    raise ValueError("not_boolean")


def _is_count(value: object, lowest: int, highest: int = COUNT_MAX) -> bool:
    return type(value) is int and lowest <= value <= highest  # not isinstance: a bool is an int


def _coerce_positive(value: object) -> object:
    if _is_count(value, 1):
        return value
    raise ValueError("not_integer")


def _coerce_n_val(value: object) -> object:
    if _is_count(value, N_MAX + 1):
        raise ValueError(f"must not exceed {N_MAX}")
    return _coerce_positive(value)


def _quorum_from(lowest: int) -> Callable[[object], object]:
    def check(value: object) -> object:
        if _is_count(value, lowest) or (isinstance(value, str) and value in QUORUM_WORDS):
            return value
        raise ValueError("not_valid_quorum")

    return check


def _sync_on_write(value: object) -> object:
    if isinstance(value, str) and value in ("backend", "one", "all"):
        return value
    raise ValueError("not_valid_sync_param")


def _hll_precision(value: object) -> object:
    if _is_count(value, 4, 16):
        return value
    raise ValueError("hll_precision must be an integer between 4 and 16")


BOOLEANS = (
    "allow_mult",
    "basic_quorum",
    "consistent",
    "dvv_enabled",
    "last_write_wins",
    "notfound_ok",
    "sloppy_quorum",
    "stat_tracked",
    "write_once",
)
POSITIVES = ("big_vclock", "old_vclock", "small_vclock")
QUORUMS = ("r", "rw", "w")
QUORUMS_FROM_0 = ("dw", "pr", "pw", "node_confirms")

_CHECKS: Mapping[str, Callable[[object], object]] = {
    **dict.fromkeys(BOOLEANS, _coerce_boolean),
    **dict.fromkeys(POSITIVES, _coerce_positive),
    **dict.fromkeys(QUORUMS, _quorum_from(1)),
    **dict.fromkeys(QUORUMS_FROM_0, _quorum_from(0)),
    "n_val": _coerce_n_val,
    "sync_on_write": _sync_on_write,
    "hll_precision": _hll_precision,
}

_ALLOWED_VALUES: Mapping[str, str] = {
    **dict.fromkeys(BOOLEANS, "true or false"),
    **dict.fromkeys(POSITIVES, "a positive integer"),
    **dict.fromkeys(QUORUMS, 'a positive integer, "one", "quorum" or "all"'),
    **dict.fromkeys(QUORUMS_FROM_0, 'a non-negative integer, "one", "quorum" or "all"'),
    **ALLOWED,
    "eviction": ALLOWED_EVICTION,
    GROUP_SEPARATOR: 'a single ASCII character, such as ":"',
    **dict.fromkeys(_NON_RIAK_FLAGS, "true or false"),
    "n_val": f"an integer between 1 and {N_MAX}",
    "sync_on_write": '"backend", "one" or "all"',
    "hll_precision": "an integer between 4 and 16",
    "datatype": f"one of {', '.join(sorted(DATATYPES))}",
}
