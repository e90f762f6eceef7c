"""Stores a bucket's new generation on enough nodes for a flush (`core/objects/generations.py`)."""

import asyncio
from collections.abc import Sequence, Set
from typing import Final

from dynamo.core.cluster.gossip_records import encode_gossip_record
from dynamo.core.ids import NodeId, decode_bucket
from dynamo.core.objects.generations import Generation
from dynamo.core.quorums.requirements import scaled_quorum
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import DynamoError, NotReady, StaleEpoch, UnknownBucketType
from dynamo.node.calls import Send, call
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.rpc.messages.generations import StoreGenerations

ROUND_S_MAX: Final = 3.0
RETRY_S: Final = 0.1

GRACE_S: Final = 0.25
"""How long a flush that has its quorum still waits for the other nodes.

A request with a lower R or W than its bucket's may reach only those nodes.
"""


def can_flush_without(view: ClusterView, bucket: bytes, missing: Set[NodeId]) -> bool:
    """Whether a flush of an encoded bucket has its quorum without the `missing` nodes.

    Raises:
        BadRequest: its type is unknown, or its quorums exceed its `n_val`.
    """
    if not missing:
        return True
    if (properties := view.properties.properties_of(names := decode_bucket(bucket))) is None:
        raise UnknownBucketType(names.bucket_type)
    read = properties.read_quorum()
    write = properties.write_quorum()
    needed = min(read.required_acks, write.required_acks)
    count = view.replica_count_overrides.override_for(bucket, write.n)
    for partition in range(view.ring.partitions):
        preference = view.ring.preference_list(partition, write.n, count)
        for replicas in preference.replica_sets:
            # The `missing` nodes must be too few to form a read or write quorum on their own, and
            # fewer than half of the replicas. In a sloppy quorum, any node can stand in for a
            # replica.
            half = (len(replicas) + 1) // 2
            too_many = min(scaled_quorum(needed, len(replicas), write.n), half)
            missing_replicas = missing & replicas
            usable = missing if write.sloppy else missing_replicas
            if (
                len(missing_replicas) >= half
                or view.placement.largest_quorum_among(usable) >= too_many
            ):
                return False
    return True


class FlushQuorum:
    """Sends the generation numbers of flushed buckets to all nodes, and learns theirs."""

    def __init__(self, view: ClusterView, send: Send, gossip: Gossip) -> None:
        self._view = view
        self._send = send
        self._gossip = gossip
        self._clock_s = asyncio.get_running_loop().time

    async def store(self, generations: Sequence[Generation]) -> None:
        """Store these buckets' flush counters (generations) on enough nodes for a flush.

        This node also learns the counters that those nodes have.

        Raises:
            NotReady: too few nodes have confirmed them. Some may have stored them.
            BadRequest: as for `can_flush_without`.
        """
        view = self._view
        until_s = self._clock_s() + ROUND_S_MAX
        buckets = [generation.bucket for generation in generations]
        gossip_records = [
            encode_gossip_record(generation.to_gossip_record())
            for generation in generations
            if generation.number
        ]
        while not (missing := self._missing(buckets, dict.fromkeys(view.reachable, False))):
            try:
                missing = await self._ask_all(buckets, gossip_records, until_s)
            except StaleEpoch:
                missing = view.peers() or {view.me}
            if not missing:
                return
            if self._clock_s() + RETRY_S >= until_s:
                break
            await asyncio.sleep(RETRY_S)
        raise NotReady(
            f"not enough nodes for the flush: {list_nodes(missing)} did not confirm it and could"
            " continue to serve the old keys (see `dynamo status`)"
            + self._quorum_advice(buckets, missing)
        )

    def _quorum_advice(self, buckets: Sequence[bytes], missing: Set[NodeId]) -> str:
        """The properties that would let a flush do without the `missing` nodes, if any."""
        too_low = set()
        missing_count = self._view.placement.largest_quorum_among(missing)
        for bucket in buckets:
            properties = self._view.properties.properties_of(decode_bucket(bucket))
            if properties is None or 2 * missing_count >= properties.n_val:
                return ""
            if properties.write_quorum().required_acks <= missing_count:
                too_low.add('dw = "quorum"')
            if properties.read_quorum().required_acks <= missing_count:
                too_low.add('r = "quorum"')
        if not too_low:
            return ""
        return (
            f"; to allow flushes during an outage, set {' and '.join(sorted(too_low))} on the"
            " bucket while all nodes are up"
        )

    def _missing(self, buckets: Sequence[bytes], may_lack: dict[NodeId, bool]) -> Set[NodeId]:
        """The nodes that are silent or being rebuilt; empty if the flush can do without them."""
        view = self._view
        nodes = {view.me, *view.peers(), *view.placement.members} - view.removed_members()
        if nodes <= may_lack.keys():
            return set()
        missing = {node for node in nodes if may_lack.get(node, True)}
        return (
            set()
            if all(can_flush_without(view, bucket, missing) for bucket in buckets)
            else missing
        )

    async def _ask_all(
        self, buckets: Sequence[bytes], gossip_records: list[bytes], until_s: float
    ) -> Set[NodeId]:
        """Send the generations to each reachable node once. Returns the nodes still needed."""
        view = self._view
        may_lack = dict[NodeId, bool]()
        request = StoreGenerations(gossip_records, view.ring.epoch)

        async def ask(node: NodeId) -> None:
            try:
                stored = await call(self._send, node, request, until_s - self._clock_s())
                if node != view.me:
                    await self._gossip.exchange(node)
            except DynamoError:
                return
            may_lack[node] = stored.may_lack

        pending = {asyncio.create_task(ask(node)) for node in sorted(view.reachable)}
        try:
            while pending and self._clock_s() < until_s:
                _, pending = await asyncio.wait(pending, timeout=GRACE_S)
                if pending and not self._missing(buckets, may_lack):
                    break
        finally:
            for task in pending:
                task.cancel()
        if view.ring.epoch != request.epoch:
            raise StaleEpoch("the placement has changed")
        return self._missing(buckets, may_lack)
