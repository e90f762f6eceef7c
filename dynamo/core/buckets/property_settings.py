"""The bucket types and bucket defaults in the settings."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    coerce_properties,
    find_contradictions,
    group_separator_of,
    with_type_defaults,
)
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId, encode_bucket, type_prefix
from dynamo.errors import BadRequest, ConfigError

REDIS_TYPE: Final = b"redis"
"""The built-in type whose buckets are the databases of Redis clients."""

SCRIPTS_BUCKET: Final = Bucket(REDIS_TYPE, b"scripts")

SLOTS_TYPE: Final = b"\xfftransactions"
"""Holds the commit records of transactions (`node/transactions/`).

The name is not UTF-8, so no type can be configured or created with it. Each of its buckets is named
after its number of replicas, which never changes.
"""

LEVEL_14_SLOTS_BUCKET: Final = Bucket(REDIS_TYPE, b"transactions")
"""Holds the commit records of feature level 14. It is reserved, and never shared with a region."""

LEVEL_14_SLOTS_PREFIX: Final = encode_bucket(LEVEL_14_SLOTS_BUCKET)
SLOTS_PREFIXES: Final = (type_prefix(SLOTS_TYPE), LEVEL_14_SLOTS_PREFIX)

DATABASES: Final = tuple(Bucket(REDIS_TYPE, b"%d" % number) for number in range(16))


def slots_bucket(replica_count: int) -> Bucket:
    """The bucket of the commit records with this many replicas; 0 for those of level 14."""
    return Bucket(SLOTS_TYPE, b"%d" % replica_count) if replica_count else LEVEL_14_SLOTS_BUCKET


def require_client_bucket(bucket: tuple[bytes, bytes]) -> None:
    """Raise `BadRequest` if a client has named a bucket that belongs to the store."""
    if bucket[0] == SLOTS_TYPE or bucket == LEVEL_14_SLOTS_BUCKET:
        raise BadRequest("this bucket is reserved for the commit records of transactions")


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
        group_separator: b"" unless the type's keys are grouped.
    """

    given: Mapping[str, object]
    everything: Mapping[str, object]
    group_separator: bytes = b""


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
            given, {**_type_properties(name, given), **claimed}, group_separator_of(given)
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
    made = with_type_defaults(good, group_separator_of(good))
    where = f"bucket_types.{name}"
    _check(where, {**made, **given}, reasons or find_contradictions(made, typed=True))
    return made


def _check(where: str, values: Mapping[str, object], reasons: Mapping[str, str]) -> None:
    for name, reason in reasons.items():
        raise ConfigError(f"[cluster] {where}: {name} is {values[name]!r:.80}: {reason}")
