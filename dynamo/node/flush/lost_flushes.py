"""Keeps a node that lost its disk out of quorums until it knows of all flushes again.

A flush may have counted on this node's disk (rule 1 of `core/objects/generations.py`). Together
with a node that missed the flush, it could then acknowledge a write in the flushed generation, or
complete a sloppy read of it. So it neither sends nor accepts a bucket's writes, and answers none of
its reads, until it has exchanged gossip records with *witnesses* that cannot all have missed a
flush of that bucket. With the default quorums, any two witnesses are enough.

A witness serves partitions, because a gateway or a new node may have started after the flush. It is
not being rebuilt either, since it could have forgotten the flush too. A node that has reached all
nodes that serve partitions needs no witnesses: nobody is left to ask.
"""

import asyncio
from collections import Counter
from collections.abc import Set
from contextlib import suppress
from typing import Any, Final

from dynamo.core.ids import NodeId, bucket_and_type_prefixes
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import DynamoError, NotReady
from dynamo.node.calls import Send, call
from dynamo.node.context import NodeContext
from dynamo.node.flush.quorum import can_flush_without
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.placement.voter import VoteRecord
from dynamo.rpc.messages.base import ANY_EPOCH, EpochCheck, Request
from dynamo.rpc.messages.generations import StoreGenerations
from dynamo.rpc.messages.replicas import ReplicaGet

ASKED_PEERS_MAX: Final = 8
START_TIMEOUT_S: Final = 1.0
"""The timeout of each request that delays the node's start."""

RETRY_TIMEOUT_S: Final = 10.0
RETRY_S: Final = 0.5
CACHED_BUCKETS_MAX: Final = 4096


class LostFlushCheck:
    """Decides which requests a node that has lost its disk must refuse.

    Attributes:
        has_passed: this node has not lost its disk, or has learnt every flush again.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        rebuild: RebuildTracker,
        votes: VoteRecord,
        gossip: Gossip,
        send: Send,
    ) -> None:
        self.has_passed = False
        self._tasks = ctx.tasks
        self._view = view
        self._rebuild = rebuild
        self._votes = votes
        self._gossip = gossip
        self._send = send
        self._has_joined = False
        self._has_new_disk = False
        self._witnesses: set[NodeId] = set()
        self._attempts = Counter[NodeId]()
        self._verdicts: dict[bytes, bool] = {}
        self._cached_inputs: object = None
        if not ctx.config.anti_entropy:  # then no rebuild shows that the disk was lost
            view.on_placement.append(self._check_disk)

    def _check_disk(self) -> None:
        me, placement = self._view.me, self._view.ring.placement
        if placement is not None and me in placement.voters:
            self._has_new_disk |= not placement.remembers_votes(me, self._votes.disk_id)

    async def ask_peers(self) -> None:
        """Learn the flushes from some peers before this node serves, and from the others later."""
        self._has_joined = True
        await asyncio.gather(*map(self._exchange, self._first_among(self._unheard_peers())))
        await self._ask_for_witnesses(START_TIMEOUT_S)
        if not self.has_passed:
            self._tasks.spawn(self._keep_asking(), "learning flushes")

    async def _keep_asking(self) -> None:
        while not self.has_passed:
            await asyncio.sleep(RETRY_S)
            await self._ask_for_witnesses(RETRY_TIMEOUT_S)

    async def _ask_for_witnesses(self, timeout_s: float) -> None:
        if self._unheard_peers():
            peers = self._first_among(self._other_voters() - self._witnesses)
            self._attempts.update(peers)
            await asyncio.gather(*[self._ask(peer, timeout_s) for peer in peers])

    def _first_among(self, peers: Set[NodeId]) -> list[NodeId]:
        """The peers to ask next. Strict buckets need two replicas of one partition."""
        if not peers:
            return []
        co_replicas = self._view.co_replicas()
        ranked = sorted(
            peers & self._view.reachable,
            key=lambda peer: (self._attempts[peer], peer not in co_replicas, peer),
        )
        return ranked[:ASKED_PEERS_MAX]

    async def _exchange(self, peer: NodeId) -> None:
        with suppress(DynamoError):
            await self._gossip.exchange(peer, START_TIMEOUT_S)

    async def _ask(self, peer: NodeId, timeout_s: float) -> None:
        """Make a peer a witness if it has its data. The exchange must follow that answer."""
        request = StoreGenerations([], self._view.ring.epoch)
        with suppress(DynamoError):
            stored = await call(self._send, peer, request, timeout_s)
            await self._gossip.exchange(peer, timeout_s)
            if not stored.may_lack:
                self._witnesses.add(peer)

    def _other_voters(self) -> Set[NodeId]:
        return self._view.placement.voters & self._view.peers()

    def _unheard_peers(self) -> Set[NodeId]:
        """The peers that may know of a flush that this node has forgotten. Sets `has_passed`."""
        if self._view.ring.placement is None:
            return frozenset()
        unheard: Set[NodeId] = frozenset()
        if self._has_new_disk or not self._rebuild.has_all_data:
            unheard = self._other_voters() - self._gossip.synced_peers
        if not unheard:
            self.has_passed = self._has_joined
        return unheard

    def refusal_of(self, request: Request[Any]) -> NotReady | None:
        """The error for a client's read or write of a replica, if it could miss a flush."""
        fields: Any = request  # `fence` says which fields the request has
        has_keys = request.fence in (EpochCheck.KEY, EpochCheck.KEYS)
        # A batch skips the keys that this node may have lost, so each is read with `ReplicaGet`.
        is_read = type(request) is ReplicaGet and not self._rebuild.has_all_data
        if not (is_read or (request.is_write and has_keys)) or fields.epoch == ANY_EPOCH:
            return None
        if not (unheard := self._unheard_peers()):
            return None
        keys = fields.keys if request.fence is EpochCheck.KEYS else [fields.key]
        if all(self._knows_flushes(bucket_and_type_prefixes(key)[0]) for key in keys):
            return None
        return NotReady(
            f"{self._view.me} lost its disk, and cannot tell whether the bucket was flushed,"
            f" because it has not reached {list_nodes(sorted(unheard))}; start the nodes that are"
            " down, or run `dynamo remove` for those that are permanently gone"
        )

    def _knows_flushes(self, bucket: bytes) -> bool:
        """Whether every flush of a bucket has needed one of the witnesses."""
        view, witnesses = self._view, self._witnesses
        inputs = view.gossip_records.hash, view.ring.epoch, len(witnesses)
        if inputs != self._cached_inputs or len(self._verdicts) >= CACHED_BUCKETS_MAX:
            self._cached_inputs = inputs
            self._verdicts.clear()
        if bucket not in self._verdicts:
            try:
                may_have_missed = can_flush_without(view, bucket, witnesses & view.placement.voters)
            except DynamoError:  # a bucket with invalid properties cannot be flushed
                may_have_missed = False
            self._verdicts[bucket] = not may_have_missed
        return self._verdicts[bucket]
