"""Decides which dumped properties a restore sets without `--apply-properties`.

Two invariants hold for the effective properties of every bucket:

1. A bucket that contains keys is never weakened, either directly or through its type.
2. A restored key is never exposed to a TTL or to eviction from which the dump exempted it, unless
   the target has set that property on the bucket itself.
"""

import enum
from collections.abc import Mapping
from typing import Final, NamedTuple

from dynamo.core.buckets.bucket_changes import decode_changes, gossip_record_name_of
from dynamo.core.buckets.eviction import EvictionPolicy, eviction_of
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.expiry.ttl import lifetime_of
from dynamo.core.ids import Bucket

_CONFLICT_POLICY: Final = ("allow_mult", "last_write_wins", "dvv_enabled")
_EVICTION_SEVERITY: Final = {
    EvictionPolicy.NONE: 0,
    EvictionPolicy.VOLATILE_TTL: 1,
    EvictionPolicy.ALLKEYS_RANDOM: 2,
}


class PropertyAction(enum.Enum):
    """What a restore does with a dumped property that the target has not set."""

    APPLY = enum.auto()
    WITHHOLD = enum.auto()
    """A default that is withheld from a type is decided again for each of its dumped buckets."""


class TargetBucket(NamedTuple):
    """The state of a bucket or type in the cluster that receives the dump."""

    has_keys: bool
    was_reset: bool


def choose_property_action(
    target: TargetBucket, *, is_exemption: bool, is_needed: bool, is_safe: bool
) -> PropertyAction:
    """Decide on one property. This is the table in `docs/operate/backup.md`.

    Args:
        target: the bucket or type that would receive the property.
        is_exemption: the dump explicitly lifts a TTL or eviction that the bucket would inherit.
        is_needed: without the property, dumped values could be hidden or removed.
        is_safe: the change does not weaken existing keys (`safe_changes.py`).
    """
    if is_exemption or (is_needed and not target.has_keys):
        return PropertyAction.APPLY
    if target.was_reset:
        return PropertyAction.WITHHOLD
    if is_safe or not target.has_keys:
        return PropertyAction.APPLY
    return PropertyAction.WITHHOLD


def missing_protections(
    dumped: Mapping[str, object], current: Mapping[str, object]
) -> dict[str, object]:
    """The properties that stop a bucket from removing keys that the dumped bucket would keep.

    Eviction can remove the restored keys themselves. A default TTL applies only to later writes, so
    it is lifted only if the dump explicitly sets `ttl_s` to 0.
    """
    protections: dict[str, object] = {}
    if lifetime_of(current).ttl_s and dumped.get("ttl_s") == 0:
        protections["ttl_s"] = 0
    if _EVICTION_SEVERITY[eviction_of(current)] > _EVICTION_SEVERITY[eviction_of(dumped)]:
        protections["eviction"] = eviction_of(dumped).value
    return protections


def needed_by_reads(wanted: Mapping[str, object], current: Mapping[str, object]) -> set[str]:
    """The names of the properties without which reads would not return the dumped values."""
    if keeps_siblings({**current, **wanted}) == keeps_siblings(current):
        return {"datatype"}
    return {"datatype", *_CONFLICT_POLICY}


def keeps_siblings(properties: Mapping[str, object]) -> bool:
    """Whether reads return all concurrent values."""
    return bool(properties.get("allow_mult") and not properties.get("last_write_wins"))


def has_default_policy(properties: Mapping[str, object]) -> bool:
    """Whether a bucket's `effective_properties` select `Conflicts.CAUSAL`."""
    is_lossy = properties.get("last_write_wins") or properties.get("write_once")
    return "allow_mult" not in properties and not is_lossy


def was_reset(name: Bucket, registry: PropertyRegistry) -> bool:
    """Whether a bucket's properties were ever reset, which is a choice to follow its type."""
    record = registry.remembered.get(gossip_record_name_of(name))
    return bool(name.bucket) and record is not None and decode_changes(record).reset.number > 0
