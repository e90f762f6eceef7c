"""The bucket types and bucket defaults in the settings."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    coerce_properties,
    find_contradictions,
    with_type_defaults,
)
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId, encode_bucket
from dynamo.errors import ConfigError

REDIS_TYPE: Final = b"redis"
"""The built-in type whose buckets are the databases of Redis clients."""

SCRIPTS_BUCKET: Final = Bucket(REDIS_TYPE, b"scripts")

SLOTS_BUCKET: Final = Bucket(REDIS_TYPE, b"transactions")
"""Holds the commit records of transactions (`node/extensions/transactions/`)."""

SLOTS_PREFIX: Final = encode_bucket(SLOTS_BUCKET)

DATABASES: Final = tuple(Bucket(REDIS_TYPE, b"%d" % number) for number in range(16))


def ineffective_property_errors(bucket: Bucket, given: Mapping[str, object]) -> dict[str, str]:
    """An error for each given property that would have no effect on this bucket or type."""
    if given.get("consistent") is True and bucket.bucket_type == REDIS_TYPE:
        return {
            "consistent": (
                "applies only to plain objects; Redis databases already order their commands"
            )
        }
    if bucket in (*DATABASES, (REDIS_TYPE, b"")):
        return {}
    return {
        name: "applies only to buckets 0 to 15 of bucket type redis"
        for name in ("independent_keys", "linearizable_reads")
        if given.get(name) is True
    }


class InitialProperties(NamedTuple):
    """The properties with which a type was created.

    Attributes:
        given: the properties that were set explicitly.
        everything: these, and the defaults for the others.
    """

    given: Mapping[str, object]
    everything: Mapping[str, object]


def initial_properties(
    bucket_types: Mapping[str, Mapping[str, object]],
    bucket_defaults: Mapping[str, object],
    claimant: NodeId | None,
) -> dict[bytes, InitialProperties]:
    """The properties of each type in the settings, by type name.

    Args:
        bucket_types: the properties set for each type, by type name.
        bucket_defaults: the properties set for buckets without a type.
        claimant: the node to report as the creator of these types.

    Raises:
        ConfigError: a property has an invalid value.
    """
    starts = {DEFAULT_BUCKET_TYPE: InitialProperties(bucket_defaults, _defaults(bucket_defaults))}
    claimed = {} if claimant is None else {"claimant": claimant}
    for name, given in bucket_types.items():
        starts[name.encode()] = InitialProperties(
            given, {**_type_properties(name, given), **claimed}
        )
    return starts


def redis_properties(default: InitialProperties, claimant: NodeId | None) -> InitialProperties:
    """The properties of `REDIS_TYPE`, given those of buckets without a type.

    Its quorums are strict, since Redis clients cannot cope with a stale value or a false nil. It
    has the default bucket type's `n_val`, so it never makes a cluster need more nodes.
    """
    given = {"n_val": default.everything["n_val"], "sloppy_quorum": False}
    claimed = {} if claimant is None else {"claimant": claimant}
    return InitialProperties(given, {**with_type_defaults(given), **claimed})


def _defaults(given: Mapping[str, object]) -> dict[str, object]:
    good, reasons = coerce_properties(given)
    made = {**DEFAULTS, **good}
    _check("bucket_defaults", {**made, **given}, reasons or find_contradictions(made, typed=False))
    return made


def _type_properties(name: str, given: Mapping[str, object]) -> dict[str, object]:
    good, reasons = coerce_properties(given)
    made = with_type_defaults(good)
    where = f"bucket_types.{name}"
    _check(where, {**made, **given}, reasons or find_contradictions(made, typed=True))
    return made


def _check(where: str, values: Mapping[str, object], reasons: Mapping[str, str]) -> None:
    for name, reason in reasons.items():
        raise ConfigError(f"[cluster] {where}: {name} is {values[name]!r:.80}: {reason}")
