"""The property `eviction`: which live keys of a bucket a node may delete when its disk runs low."""

import enum
from collections.abc import Mapping
from typing import Final


class EvictionPolicy(enum.StrEnum):
    """The policies, with the names that Redis has for them."""

    NONE = "noeviction"

    VOLATILE_TTL = "volatile-ttl"
    """Keys with a TTL, the nearest expiry first."""

    ALLKEYS_RANDOM = "allkeys-random"
    """Any keys, at random. Reads leave no record, so there is no LRU or LFU policy."""


ALLOWED_EVICTION: Final = '"noeviction", "volatile-ttl" or "allkeys-random"'


def eviction_errors(given: Mapping[str, object]) -> dict[str, str]:
    """The error, keyed by property name, if `eviction` is not a known policy."""
    is_valid = given.get("eviction", EvictionPolicy.NONE) in list(EvictionPolicy)
    return {} if is_valid else {"eviction": f"must be {ALLOWED_EVICTION}"}


def eviction_of(properties: Mapping[str, object]) -> EvictionPolicy:
    """The eviction policy in a bucket's stored properties.

    An invalid value, which an earlier release may have stored, means no eviction.
    """
    return next(
        (policy for policy in EvictionPolicy if policy == properties.get("eviction")),
        EvictionPolicy.NONE,
    )
