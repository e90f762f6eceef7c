"""Checks effective bucket properties when a node starts and when a request changes them."""

import logging
from collections.abc import Mapping
from typing import Final

from dynamo.core.buckets.property_audit import (
    Contradiction,
    audit_properties,
    describe_bucket,
    describe_overridden_settings,
)
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.quorum_checks import broken_inheritors
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.ids import Bucket
from dynamo.core.regions.changes import conflict_policy_and_datatype, key_prefix_of
from dynamo.core.regions.region_config import prefixes_overlap
from dynamo.core.regions.share_audit import audit_share, with_current_policy
from dynamo.errors import BadRequest, StartupError
from dynamo.node.membership.cluster_view import ClusterView

log = logging.getLogger(__name__)

_LISTED_MAX: Final = 10


def check_settings(view: ClusterView) -> None:
    """Validate the settings against the bucket properties and shares that were loaded from disk.

    Only an unsafe contradiction in a configured type is fatal. Concurrent API requests can cause
    the others, and no request may leave a cluster unable to restart.

    Raises:
        StartupError: the settings would break the guarantees of a consistent bucket.
    """
    registry = view.properties
    found = _audit(view, registry)
    fatal = [
        problem
        for problem in found
        if problem.is_unsafe and registry.configured_type(problem.bucket.bucket_type)
    ]
    if fatal:
        raise StartupError(
            "the [cluster] settings contradict the stored cluster state. Start the nodes with the"
            f" previous settings, and resolve this before changing them: {_summarize(fatal)}"
        )
    if found:
        log.warning("bucket properties are contradictory", extra={"reason": _summarize(found)})
    for reason in describe_overridden_settings(registry):
        log.info("bucket setting is overridden", extra={"reason": reason})


def check_activation(view: ClusterView, name: bytes, activation: GossipRecord) -> None:
    """Validate a new type against what remains of a configured type that had the same name.

    Raises:
        BadRequest: the remains would break the guarantees of a consistent bucket.
    """
    for found in _audit(view, view.properties.with_gossip_record(activation)):
        if found.is_unsafe and found.bucket.bucket_type == name:
            raise BadRequest(
                "the type cannot be activated, because an earlier type had the same name"
                f" ({describe_bucket(found.bucket)}: {found.problem}); choose a different name"
            )


def check_inherited_quorums(
    registry: PropertyRegistry, bucket: Bucket, changes: Mapping[str, object]
) -> None:
    """Validate changes to a type against the properties that its buckets have set.

    Raises:
        BadRequest: a bucket would reject requests, because a quorum would exceed its `n_val`.
    """
    if broken := sorted(broken_inheritors(registry, bucket, changes)):
        listed = ", ".join(
            f"{name} of {describe_bucket(affected)}" for affected, name in broken[:_LISTED_MAX]
        )
        if len(broken) > _LISTED_MAX:
            listed += f" and {len(broken) - _LISTED_MAX} more"
        raise BadRequest(
            f"requests would fail, because a quorum would exceed n_val: {listed}; first set a lower"
            " quorum or a higher n_val on each bucket with `dynamo bucket update`"
        )


def check_shares(view: ClusterView, bucket: Bucket, change: GossipRecord) -> None:
    """Validate a change to a bucket or type against the shares that it affects.

    Raises:
        BadRequest: it moves a shared bucket away from the agreed conflict policy or data type.
    """
    prefix = key_prefix_of(bucket)
    shares = view.regions.region_config.shares.values()
    affected = [share for share in shares if prefixes_overlap(prefix, share.prefix)]
    if not affected:
        return
    changed = view.properties.with_gossip_record(change)
    for share in affected:
        for found in audit_share(changed, with_current_policy(view.properties, share)):
            if _share_terms(changed, found.bucket) != _share_terms(view.properties, found.bucket):
                remedy = "run `dynamo region unshare` first"
                if found.bucket != bucket:
                    remedy += (
                        ", or set the current values on that bucket with `dynamo bucket update`"
                    )
                raise BadRequest(
                    f"{describe_bucket(found.bucket)} is shared with other regions, so its conflict"
                    f" policy and data type cannot change; {remedy}"
                )


def _share_terms(registry: PropertyRegistry, bucket: Bucket) -> object:
    properties = registry.properties_of(bucket)
    return None if properties is None else conflict_policy_and_datatype(properties)


def _audit(view: ClusterView, registry: PropertyRegistry) -> list[Contradiction]:
    found = list(audit_properties(registry))
    for share in view.regions.region_config.shares.values():
        found.extend(audit_share(registry, with_current_policy(registry, share)))
    return found


def _summarize(found: list[Contradiction]) -> str:
    listed = " ".join(
        f"({number}) {problem}." for number, problem in enumerate(found[:_LISTED_MAX], 1)
    )
    omitted = len(found) - _LISTED_MAX
    return f"{listed} ({omitted} more not shown)" if omitted > 0 else listed
