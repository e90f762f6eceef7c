"""The properties that a restore sets only with `--apply-properties`."""

from collections.abc import Mapping
from typing import Final, cast

from dynamo.core.buckets.bucket_changes import decode_changes, fact_name_of
from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import quorum_to_replica_count

_SAFE_VALUES: Final[Mapping[str, object]] = {
    "ttl_s": 0,
    "ttl_jitter": 0,
    "eviction": EvictionPolicy.NONE,
    "allow_mult": True,
    "last_write_wins": False,
    "dvv_enabled": True,
    "notfound_ok": False,
    "datatype": None,
}
_UNSAFE_TO_LOWER: Final = ("n_val", "hll_precision", "r", "pr")
_CONFLICT_POLICY: Final = ("allow_mult", "last_write_wins", "dvv_enabled")


def unsafe_changes(
    name: Bucket, wanted: Mapping[str, object], current: Mapping[str, object]
) -> dict[str, object]:
    """The wanted properties that could remove, hide or reject the data of a bucket or type."""

    def as_number(value: object) -> int:
        return quorum_to_replica_count(cast(int | str, value), cast(int, current["n_val"]))

    unsafe = {}
    for setting, value in wanted.items():
        if setting in _UNSAFE_TO_LOWER:
            is_safe = as_number(value) >= as_number(current.get(setting, 0))
        elif setting == "allow_mult" and not name.bucket:
            # Unrelated clients that write without a context would reach the sibling limit.
            is_safe = False
        else:
            is_safe = value == _SAFE_VALUES.get(setting, value)
        if not is_safe and value != current.get(setting):
            unsafe[setting] = value
    return unsafe


def overridden_by_reset(
    wanted: Mapping[str, object], current: Mapping[str, object], *, is_occupied: bool
) -> dict[str, object]:
    """The wanted properties that a reset bucket does not get back.

    An empty bucket regains those that reads need to return the dumped values. Otherwise, one
    retired bucket would prevent the whole restore.
    """
    if is_occupied:
        return dict(wanted)
    needed = {"datatype"}
    if keeps_siblings({**current, **wanted}) != keeps_siblings(current):
        needed.update(_CONFLICT_POLICY)
    return {name: value for name, value in wanted.items() if name not in needed}


def keeps_siblings(properties: Mapping[str, object]) -> bool:
    """Whether reads return all concurrent values."""
    return bool(properties.get("allow_mult") and not properties.get("last_write_wins"))


def was_reset(name: Bucket, registry: PropertyRegistry) -> bool:
    """Whether a bucket's properties were ever reset, which is a choice to follow its type."""
    fact = registry.remembered.get(fact_name_of(name))
    return bool(name.bucket) and fact is not None and decode_changes(fact).reset.number > 0
