"""Reports about all partitions: who serves them, and who stands in."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final

from msgspec import Struct

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.buckets.quorum_checks import excessive_quorums
from dynamo.core.cluster.placement import Placement, PlacementRole
from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.cluster.replica_counts import (
    NVals,
    ReplicaCount,
    ReplicaCountOverrides,
    lookup_by_bucket_or_type,
)
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId
from dynamo.core.reports.node_health import (
    InvalidQuorums,
    LocalHealthReport,
    Quorums,
    ReplicaSets,
    State,
)
from dynamo.errors import BadRequest

_NAME_CHARS_MAX: Final = 60


class Partitions(Struct, frozen=True, kw_only=True):
    """The nodes that serve each partition, for buckets with this `n_val`.

    Attributes:
        replicas: The nodes that serve each partition, starting with its owner.
        stand_ins: For each partition, a mapping from the primaries that are currently replaced to
            their stand-ins.
    """

    epoch: int
    n_val: int
    replicas: Sequence[Sequence[NodeId]]
    stand_ins: Sequence[Mapping[NodeId, NodeId]]


def node_state_of(ring: Ring, node: NodeId) -> State:
    """A node's state for reports, such as "joining" or "leaving", derived from the placement."""
    placement = ring.placement
    if placement is None or node not in placement.members:
        return "waiting"
    if node in placement.joining_members:
        return "joining"
    if node in placement.staying_members:
        return "receiving" if node in _receivers(placement) else "member"
    states: Mapping[PlacementRole, State] = {
        PlacementRole.STAYS: "gateway",
        PlacementRole.WAITS: "waiting",
    }
    return states.get(placement.members[node].state, "leaving")


@lru_cache(maxsize=1)
def _receivers(placement: Placement) -> set[NodeId]:
    return {
        node for partition in placement.targets for node in placement.incoming_replicas(partition)
    }


def fewest_replicas_by_n_val(
    ring: Ring, n_vals: NVals, overrides: ReplicaCountOverrides
) -> dict[int, ReplicaCount]:
    """For each `n_val`, the fewest replicas that a bucket with that `n_val` really has.

    That can be lower until the placement has caught up with a changed `n_val`.
    """
    fewest: dict[int, ReplicaCount] = {}
    for prefix in (*n_vals.now, *(ring.placement.counts if ring.placement else ())):
        if n := lookup_by_bucket_or_type(n_vals.now, prefix):
            count = overrides.override_for(prefix, n) or ReplicaCount(n, n)
            least = fewest.get(n, count)
            fewest[n] = ReplicaCount(min(count.n, least.n), min(count.former, least.former))
    return fewest


def buckets_in_use(
    registry: PropertyRegistry, local_health: Iterable[LocalHealthReport | None]
) -> dict[Bucket, Properties]:
    """The bucket types and buckets that the health verdict covers; the Redis type only if used."""
    found = registry.properties_in_use()
    redis = Bucket(REDIS_TYPE, b"")
    answers = {
        node_local_health.has_redis_use for node_local_health in local_health if node_local_health
    }
    if answers == {False} and registry.is_built_in_type(REDIS_TYPE):
        return {
            bucket: properties
            for bucket, properties in found.items()
            if bucket.bucket_type != REDIS_TYPE
        }
    if True in answers and (properties := registry.properties_of(redis)):
        found[redis] = properties  # even if this node itself has no Redis port
    return found


def quorums_in_use(properties: Mapping[Bucket, Properties]) -> dict[Quorums, list[str]]:
    """Each distinct pair of quorums, with the names of the types and buckets that use it."""
    found: dict[Quorums, list[str]] = {}
    for bucket, bucket_properties in properties.items():
        name = _describe_bucket(bucket)
        with suppress(BadRequest):  # reported by `invalid_quorums_in_use`
            found.setdefault(
                Quorums(bucket_properties.read_quorum(), bucket_properties.write_quorum()), []
            ).append(name)
    return found


def invalid_quorums_in_use(buckets: Mapping[Bucket, Properties]) -> list[InvalidQuorums]:
    """The default quorums whose requests are rejected however many nodes are running."""
    checked = (Bucket(DEFAULT_BUCKET_TYPE, b""), Bucket(REDIS_TYPE, b""))
    invalid = []
    for bucket, properties in buckets.items():
        try:
            properties.read_quorum()
            properties.write_quorum()
        except BadRequest:
            names = excessive_quorums(properties.everything)
            invalid.append(InvalidQuorums(_describe_bucket(bucket), names, bucket in checked))
    return invalid


def _describe_bucket(bucket: Bucket) -> str:
    path = b"/".join(filter(None, bucket)).decode(errors="replace")
    return f"{'bucket' if bucket.bucket else 'bucket type'} {path[:_NAME_CHARS_MAX]!r}"


def _serving_nodes(preference: PreferenceList) -> list[NodeId]:
    return [node for node in preference.primaries if node not in preference.joining_replicas]


@lru_cache(maxsize=8)
def partitions_per_replica_set(ring: Ring, n: int, count: ReplicaCount | None) -> ReplicaSets:
    """Each distinct replica set with its number of partitions, without nodes still copying."""
    preferences = (ring.preference_list(p, n, count) for p in range(ring.partitions))
    return Counter(frozenset(_serving_nodes(preference)) for preference in preferences)


def partitions_report_of(
    ring: Ring, n: int, count: ReplicaCount | None, reachable: set[NodeId]
) -> Partitions:
    """Report each partition's replicas and stand-ins; `count` is as in `Ring.preference_list`."""
    preferences = [ring.preference_list(p, n, count) for p in range(ring.partitions)]
    return Partitions(
        epoch=ring.epoch,
        n_val=n,
        replicas=list(map(_serving_nodes, preferences)),
        stand_ins=[
            {primary: node for node, primary in preference.sloppy_slots_among(reachable) if primary}
            for preference in preferences
        ],
    )
