"""Keeps a node that lost its disk out of write quorums until it knows of all flushes again.

A flush may have counted on this node's disk (rule 1 of `core/objects/generations.py`). Together
with a node that missed the flush, it could then acknowledge a write in the flushed generation. So
it neither sends nor accepts a bucket's writes until it has exchanged facts with nodes that cannot
all have missed a flush of that bucket. With the default quorums, any two nodes are enough. Only
nodes that serve partitions count, because a gateway or a new node may have started after the flush.
"""

import asyncio
from contextlib import suppress
from typing import Any, Final

from dynamo.core.ids import NodeId, bucket_and_type_prefixes
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import DynamoError, NotReady
from dynamo.node.extensions.flush.quorum import can_flush_without
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.refill import RefillTracker
from dynamo.rpc.messages.base import ANY_EPOCH, EpochCheck, Request

ASKED_PEERS_MAX: Final = 8
EXCHANGE_S_MAX: Final = 1.0
CACHED_BUCKETS_MAX: Final = 4096


class LostFlushCheck:
    """Decides which writes a node that is being rebuilt may exchange with its peers.

    Attributes:
        has_passed: this node has not lost its disk, or has learnt every flush again.
    """

    def __init__(self, view: ClusterView, refill: RefillTracker, gossip: Gossip) -> None:
        self.has_passed = False
        self._view = view
        self._refill = refill
        self._gossip = gossip
        self._has_joined = False
        self._verdicts: dict[bytes, bool] = {}
        self._cached_inputs: object = None

    async def ask_peers(self) -> None:
        """Learn the flushes from some peers, before this node serves. Gossip reaches the others."""
        self._has_joined = True
        if self._refill.has_all_data:
            self.has_passed = True
            return
        view = self._view
        co_replicas = view.co_replicas()
        peers = (view.placement.voters & view.peers() & view.reachable) - self._gossip.synced_peers
        # Strict buckets need two replicas of one partition, so ask the co-replicas first.
        ranked = sorted(peers, key=lambda peer: (peer not in co_replicas, peer))
        await asyncio.gather(*map(self._ask, ranked[:ASKED_PEERS_MAX]))

    async def _ask(self, peer: NodeId) -> None:
        with suppress(DynamoError):  # its writes are refused until gossip succeeds
            await self._gossip.exchange(peer, EXCHANGE_S_MAX)

    def refusal_of(self, request: Request[Any]) -> NotReady | None:
        """The error for a client's write to or from a peer, if it could miss a flush."""
        fields: Any = request  # `fence` says which fields the request has
        has_keys = request.fence in (EpochCheck.KEY, EpochCheck.KEYS)
        if not (request.is_write and has_keys) or fields.epoch == ANY_EPOCH:
            return None
        view = self._view
        if view.ring.placement is None:
            return None
        unheard = (view.placement.voters & view.peers()) - self._gossip.synced_peers
        if self._refill.has_all_data or not unheard:
            self.has_passed = self._has_joined
            return None
        keys = fields.keys if request.fence is EpochCheck.KEYS else [fields.key]
        if all(self._knows_flushes(bucket_and_type_prefixes(key)[0]) for key in keys):
            return None
        return NotReady(
            f"{view.me} lost its disk, and cannot tell whether the bucket was flushed, because it"
            f" has not reached {list_nodes(sorted(unheard))}; start the nodes that are down, or run"
            " `dynamo remove` for those that are permanently gone"
        )

    def _knows_flushes(self, bucket: bytes) -> bool:
        """Whether every flush of a bucket has needed one of the peers that were asked."""
        view, synced = self._view, self._gossip.synced_peers
        inputs = view.facts.hash, view.ring.epoch, len(synced)
        if inputs != self._cached_inputs or len(self._verdicts) >= CACHED_BUCKETS_MAX:
            self._cached_inputs = inputs
            self._verdicts.clear()
        if bucket not in self._verdicts:
            try:
                may_have_missed = can_flush_without(view, bucket, synced & view.placement.voters)
            except DynamoError:  # a bucket with invalid properties cannot be flushed
                may_have_missed = False
            self._verdicts[bucket] = not may_have_missed
        return self._verdicts[bucket]
