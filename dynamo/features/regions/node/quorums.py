"""Says which nodes of this region must hold a key before another region may count it as delivered.

That is a write quorum of the key's primaries: a majority, or the bucket's W if that is more. So the
default read here finds the key. While a partition moves, its old and its new replicas each need one
(`core/quorums/requirements.py`). The link keeps no hints, so stand-ins never count.
"""

from collections import defaultdict
from collections.abc import Sequence, Set
from typing import NamedTuple

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.ids import Bucket, NodeId, check_encoded_key, decode_key
from dynamo.core.quorums.requirements import (
    QuorumRequirement,
    choose_primaries,
    first_unmet_requirement,
)
from dynamo.core.regions.changes import key_prefix_of
from dynamo.core.regions.region_config import Share
from dynamo.errors import DynamoError, NotReady
from dynamo.features.regions.messages.requests import RegionReadDigests
from dynamo.node.calls import Send, call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView


class KeyWriteQuorum(NamedTuple):
    """The write quorum of a key.

    Attributes:
        primaries: in order.
        needs: how many nodes must store the key, in each set of its replicas: one set, or the old
            and the new while its partition moves.
    """

    primaries: tuple[NodeId, ...]
    needs: Sequence[QuorumRequirement]

    def is_met_by(self, nodes: Set[NodeId]) -> bool:
        """Whether these nodes form a quorum."""
        return first_unmet_requirement(self.needs, nodes) is None

    def first_primaries_among(self, nodes: Set[NodeId]) -> list[NodeId]:
        """The first primaries among these nodes, as many as the quorum needs."""
        return choose_primaries(
            self.needs, [primary for primary in self.primaries if primary in nodes]
        )


def _quorum(preference: PreferenceList, w: int, n: int) -> KeyWriteQuorum:
    return KeyWriteQuorum(preference.primaries, preference.majority_requirements_for(w, n))


def too_few_primaries_error(region: str) -> NotReady:
    """The error for a key that too few of its primaries in `region` have stored."""
    return NotReady(f"too few primaries in {region} stored a key; run `dynamo status` there")


def write_quorum_of(view: ClusterView, key: bytes) -> KeyWriteQuorum:
    """The quorum of an encoded key.

    Raises:
        CodecError: it does not decode.
        NotReady: its bucket type is unknown here.
    """
    properties = view.properties.properties_of(decode_key(key)[:2])
    if properties is None:
        raise NotReady(f"bucket type is unknown to {view.me} in {view.regions.region_config.name}")
    n = properties.n_val
    return _quorum(view.preference_list(key, n), properties.write_quorum().w, n)


def write_quorums_of(view: ClusterView, keys: Sequence[bytes]) -> list[KeyWriteQuorum]:
    """`write_quorum_of` for each key, computed once for each bucket and partition."""
    partition_of = view.ring.partition_of
    groups = [(key[: check_encoded_key(key)[1]], partition_of(key)) for key in keys]
    samples = dict(zip(groups, keys, strict=True))
    known = {group: write_quorum_of(view, key) for group, key in samples.items()}
    return [known[group] for group in groups]


def quorums_by_partition(view: ClusterView, share: Share) -> list[list[NodeId]]:
    """For each partition, reachable nodes that form a write quorum for all keys of a share.

    A partition's list is empty if too few of its primaries can be reached.
    """
    whole = Bucket(*map(str.encode, share.type_and_bucket))
    kinds = {
        (
            properties.write_quorum().w,
            properties.n_val,
            view.replica_count_overrides.override_for(key_prefix_of(bucket), properties.n_val),
        )
        for bucket, properties in {
            **view.properties.properties_in_use(),
            whole: view.properties.properties_of(whole),
        }.items()
        if properties and key_prefix_of(bucket).startswith(share.prefix)
    }
    found = []
    for partition in range(view.ring.partitions):
        quorums = [_quorum(view.ring.preference_list(partition, n, c), w, n) for w, n, c in kinds]
        nodes = {
            node for quorum in quorums for node in quorum.first_primaries_among(view.reachable)
        }
        found.append(sorted(nodes) if all(quorum.is_met_by(nodes) for quorum in quorums) else [])
    return found


async def quorum_digests(
    ctx: NodeContext, view: ClusterView, send: Send, origin: bytes, keys: Sequence[bytes]
) -> list[int]:
    """For each key, the digest of the state that a write quorum holds; 0 if no quorum agrees."""
    quorums = dict(zip(keys, write_quorums_of(view, keys), strict=True))
    requests: dict[NodeId, RegionReadDigests] = {}
    for key, quorum in quorums.items():
        for node in filter(view.reachable.__contains__, quorum.primaries):
            if node not in requests:
                requests[node] = RegionReadDigests(origin, node, [], view.ring.epoch)
            requests[node].keys.append(key)
    holders = {key: defaultdict[int, set[NodeId]](set) for key in keys}
    for node, reply in (await call_all(send, requests, ctx.config.replica_timeout_s)).items():
        if not isinstance(reply, DynamoError):
            for key, digest in zip(requests[node].keys, reply.digests, strict=False):
                holders[key][digest].add(node)
    return [
        next((digest for digest, who in holders[key].items() if quorums[key].is_met_by(who)), 0)
        for key in keys
    ]
