"""Validation of TTLs and computation of expiry times."""

import math

import pytest

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_rules import type_creation_errors
from dynamo.core.cluster.cluster_time import ClockOffset, compute_clock_agreement
from dynamo.core.expiry.ttl import TTL_S_MAX, Lifetime
from dynamo.core.ids import Bucket

BAD = [
    *({"ttl_s": one} for one in (-1, TTL_S_MAX + 1, 1e-9, "60", True, None, [1], float("nan"))),
    *({"ttl_jitter": one} for one in (-0.1, 1, "0.1")),
]


def test_jitter_spreads_a_ttl_in_both_directions():
    instants = [Lifetime(60, 0.1).expires_at_ms(1000, fraction) for fraction in (0, 0.5, 1)]
    assert instants == [55_000, 61_000, 67_000]


def test_zero_ttl_never_expires_and_minimum_is_one_millisecond():
    assert Lifetime(0, 0.5).expires_at_ms(1000, 0.3) is None
    assert Lifetime(0.001, 0.99).expires_at_ms(1000, 0) == 1001


@pytest.mark.parametrize("given", BAD)
def test_invalid_ttl_property_is_rejected(given):
    assert type_creation_errors(given).keys() == given.keys()
    assert (
        PropertyRegistry({}, {}).validate_changes(Bucket(b"default", b"b"), given).keys()
        == given.keys()
    )


def test_an_invalid_stored_property_is_ignored_and_can_be_written_back():
    registry = PropertyRegistry({"old": {"ttl_s": "soon"}}, {})
    stored = registry.properties_of((b"old", b"b"))
    assert stored.default_lifetime == Lifetime(0, 0)
    whole = {name: one for name, one in stored.everything.items() if name != "claimant"}
    assert not registry.validate_changes(Bucket(b"old", b"b"), {**whole, "r": 1})


@pytest.mark.parametrize(
    ("votes_ms", "machines", "agreed"),
    [
        ([], 3, ((-math.inf, math.inf), 0, -math.inf)),
        ([0], 3, ((-1, 1), 0, -math.inf)),
        ([0, 900], 3, ((-1, 901), 898, -1)),
        ([0, 5, 900], 3, ((4, 6), 0, 4)),
        ([0, 5, 900], 5, ((4, 6), 0, -1)),
        ([-900, 0, 0, 900], 4, ((-1, 1), 0, -1)),
        ([0, 0, 900, 900], 4, ((-1, 901), 898, -1)),
    ],
)
def test_clock_agreement_requires_majority(votes_ms, machines, agreed):
    assert (
        compute_clock_agreement([ClockOffset(one - 1, one + 1) for one in votes_ms], machines)
        == agreed
    )
