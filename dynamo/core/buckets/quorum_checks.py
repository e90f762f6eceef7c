"""Finds the quorums that a property change would make impossible to meet."""

from collections.abc import Iterator, Mapping
from typing import cast

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_rules import QUORUMS, QUORUMS_FROM_0
from dynamo.core.ids import Bucket


def excessive_quorums(properties: Mapping[str, object]) -> list[str]:
    """The names of the quorums that exceed `n_val`, given all properties of a bucket."""
    return [
        name
        for name in (*QUORUMS, *QUORUMS_FROM_0)
        if isinstance(count := properties[name], int) and count > cast(int, properties["n_val"])
    ]


def broken_inheritors(
    registry: PropertyRegistry, changed: Bucket, changes: Mapping[str, object]
) -> Iterator[tuple[Bucket, str]]:
    """Yield each bucket and quorum that valid changes to its type would newly put above `n_val`.

    Only buckets with properties of their own are considered.
    """
    if changed.bucket:
        return
    for bucket, before in registry.properties_in_use().items():
        if bucket.bucket and bucket.bucket_type == changed.bucket_type:
            after = {**before.everything, **changes, **registry.stored_changes(bucket)}
            for name in excessive_quorums(after):
                if name not in excessive_quorums(before.everything):
                    yield bucket, name


def quorum_warnings(
    before: Mapping[str, object], after: Mapping[str, object], nodes: int
) -> Iterator[str]:
    """Describe the unattainable values that a change gave to the bucket or type that it names.

    Riak accepts them, and a later change or a new node may make them valid.
    """
    n_val = cast(int, after["n_val"])
    for name in excessive_quorums(after):
        if (before[name], before["n_val"]) != (after[name], n_val):
            yield (
                f"{name} is {after[name]} but n_val is {n_val}, so requests will fail until you"
                f" lower {name} or raise n_val"
            )
    if n_val > nodes and n_val != before["n_val"]:
        yield (
            f"n_val is {n_val} but the cluster size is {nodes}, so requests may fail until you"
            " lower n_val or add nodes"
        )
