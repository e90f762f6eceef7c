"""Validates the effective properties of replicated buckets against the terms of their shares."""

from collections.abc import Iterator

from msgspec.structs import replace

from dynamo.core.buckets.property_audit import Contradiction, describe_property, quote_argument
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions.region_config import Share

_POLICY_NAMES = {
    Conflicts.SIBLINGS: "allow_mult=true",
    Conflicts.LATEST: "allow_mult=false",
    Conflicts.CAUSAL: "the default policy",
    Conflicts.LAST_WRITE_WINS: "last_write_wins=true",
}


def with_current_policy(registry: PropertyRegistry, share: Share) -> Share:
    """The share with its policy as it is named now.

    Below feature level 13, a share recorded the default policy as `LATEST`.
    """
    properties = registry.properties_of(share.bucket)
    if (
        share.conflicts is Conflicts.LATEST
        and properties
        and properties.conflicts is Conflicts.CAUSAL
    ):
        return replace(share, conflicts=Conflicts.CAUSAL)
    return share


def audit_share(registry: PropertyRegistry, share: Share) -> Iterator[Contradiction]:
    """Find the buckets of a share whose properties are incompatible with replicating them."""
    shared = share.bucket
    unshare = f"dynamo region unshare --type {quote_argument(shared.bucket_type)}"
    if shared.bucket:
        unshare += f" --bucket {quote_argument(shared.bucket)}"
    for bucket in _buckets_within(registry, shared):
        properties = registry.properties_of(bucket)
        if properties is None:
            continue
        if properties.consistent:
            yield Contradiction(
                bucket,
                f"{describe_property(registry, bucket, 'consistent')}, but it is shared with other"
                " regions, which would each accept writes independently",
                f"stop replicating it with `{unshare}`",
                is_unsafe=True,
            )
            continue
        if properties.datatype != share.datatype:
            name = "datatype"
            agreed = f"the data type {share.datatype or 'none'!r}"
        elif properties.group_separator != share.group_separator:
            name = "group_separator"
            agreed = "another separator"
        elif properties.conflicts != share.conflicts:
            agreed = f"the conflict policy {_POLICY_NAMES[share.conflicts]}"
            name = "allow_mult"
            if Conflicts.LAST_WRITE_WINS in (properties.conflicts, share.conflicts):
                name = "write_once" if properties.write_once else "last_write_wins"
        else:
            continue
        yield Contradiction(
            bucket,
            f"{describe_property(registry, bucket, name)}, but it is shared with other regions"
            f" under {agreed}",
            f"restore the previous value of {name}, or run `{unshare}`",
            is_unsafe=name == "group_separator",
        )


def _buckets_within(registry: PropertyRegistry, shared: Bucket) -> Iterator[Bucket]:
    """The shared bucket, or the shared type and its buckets that have their own properties."""
    yield shared
    if not shared.bucket:
        for bucket in sorted(registry.properties_in_use()):
            if bucket.bucket and bucket.bucket_type == shared.bucket_type:
                yield bucket
