"""The properties that a restore sets only with `--apply-properties`."""

from collections.abc import Mapping
from typing import Final, cast

from dynamo.core.buckets.bucket_changes import decode_changes, fact_name_of
from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket

_SAFE_VALUES: Final[Mapping[str, object]] = {
    "ttl_s": 0,
    "ttl_jitter": 0,
    "eviction": EvictionPolicy.NONE,
    "allow_mult": True,
    "last_write_wins": False,
    "dvv_enabled": True,
}
_UNSAFE_TO_LOWER: Final = ("n_val", "hll_precision")


def unsafe_changes(
    name: Bucket, wanted: Mapping[str, object], current: Mapping[str, object]
) -> dict[str, object]:
    """The wanted properties that could remove, hide or reject the data of a bucket or type."""
    unsafe = {}
    for setting, value in wanted.items():
        if setting in _UNSAFE_TO_LOWER:
            is_safe = cast(int, value) >= cast(int, current.get(setting, 0))
        elif setting == "allow_mult" and not name.bucket:
            # Unrelated clients that write without a context would reach the sibling limit.
            is_safe = False
        else:
            is_safe = value == _SAFE_VALUES.get(setting, value)
        if not is_safe and value != current.get(setting):
            unsafe[setting] = value
    return unsafe


def was_reset(name: Bucket, registry: PropertyRegistry) -> bool:
    """Whether a bucket's properties were ever reset, which is a choice to follow its type."""
    fact = registry.remembered.get(fact_name_of(name))
    return bool(name.bucket) and fact is not None and decode_changes(fact).reset.number > 0
