"""The property `eviction`."""

import pytest

from dynamo.core.buckets.eviction import EvictionPolicy, eviction_of
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    change_errors,
    coerce_properties,
    type_creation_errors,
)


@pytest.mark.parametrize("policy", EvictionPolicy)
def test_valid_policy_is_accepted(policy):
    given = {"eviction": policy.value}
    assert not type_creation_errors(given)
    assert not change_errors(DEFAULTS, given, typed=False)
    assert eviction_of(given) is policy


@pytest.mark.parametrize("wrong", ["allkeys-lru", "", True, None, 1, [], {}])
def test_invalid_policy_is_rejected_and_ignored_if_stored(wrong):
    given = {"eviction": wrong}
    assert "allkeys-random" in type_creation_errors(given)["eviction"]
    assert "eviction" in change_errors(DEFAULTS, given, typed=False)
    assert coerce_properties(given) == (given, {})
    assert eviction_of(given) is EvictionPolicy.NONE
