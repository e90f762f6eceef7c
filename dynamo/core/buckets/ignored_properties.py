"""Finds the bucket properties that are accepted and stored, but have no effect.

They are not rejected, because Riak stores any property and some applications keep their own data
in them.
"""

from collections.abc import Mapping
from typing import Final

from dynamo.core.buckets.property_rules import DEFAULTS, known_property_names
from dynamo.core.support.typos import suggested_name

RIAK_ONLY: Final = frozenset(
    {
        *("backend", "chash_keyfun", "linkfun", "precommit", "postcommit", "stat_tracked"),
        *("big_vclock", "old_vclock", "small_vclock", "young_vclock", "sync_on_write"),
    }
)
"""Riak's properties for features that this store does not have."""

_NEED_A_TYPE: Final = frozenset({"active", "claimant", "datatype"})
_NAME_CHARS_MAX: Final = 40


def why_property_is_ignored(
    name: str, properties: Mapping[str, object], *, typed: bool
) -> str | None:
    """Why a property has no effect, as a phrase; None if it has one or merely repeats a default.

    Args:
        name: a property that a client has set.
        properties: all properties of the bucket or type, including that one.
        typed: false for the default type and its buckets.
    """
    value = properties.get(name)
    is_last_write_wins = properties.get("last_write_wins") or properties.get("write_once")
    if name not in known_property_names():
        meant = suggested_name(name[:_NAME_CHARS_MAX], sorted(known_property_names()))
        return f"did you mean {meant}?" if meant else "it is not a known property"
    if name in RIAK_ONLY and value != DEFAULTS.get(name):
        return "only Riak uses it"
    if name in _NEED_A_TYPE and not typed:
        return "it requires a bucket type"
    if name == "hll_precision" and properties.get("datatype") != "hll":
        return "it requires the datatype hll"
    if name == "allow_mult" and value and is_last_write_wins:
        return "last_write_wins and write_once override it"
    # `last_write_wins` requires `dvv_enabled` to be false, so that combination is deliberate.
    if name == "dvv_enabled" and typed and not value and not is_last_write_wins:
        return "dotted version vectors are always enabled"
    return None
