"""Polls all nodes for the progress of their moves, so that progress need not be gossiped."""

import logging
from collections.abc import Callable, Mapping, Set
from dataclasses import replace
from typing import Final

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.rebalance_progress import (
    ClusterRebalanceProgress,
    RebalanceProgress,
    decode_progress,
    encode_progress,
)
from dynamo.errors import CodecError, DynamoError
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.messages.placement import ProgressReply, ReadProgress

log = logging.getLogger(__name__)

ANSWER_S_MAX: Final = 2.0


class RebalanceProgressPoller(Part):
    """Asks other nodes for the progress of their partition moves, and reports this node's."""

    def __init__(
        self,
        view: ClusterView,
        send: Send,
        own: Callable[[], RebalanceProgress],
        seeds: Set[NodeId],
    ) -> None:
        self._other_seeds = seeds - {view.me}
        self._view = view
        self._send = send
        self._own_progress = own

    def handlers(self) -> Handlers:
        return {
            ReadProgress: immediate_handler(
                lambda _: ProgressReply(encode_progress(self._own_progress()))
            )
        }

    async def poll_cluster(self) -> ClusterRebalanceProgress:
        """The current placement, with the progress of each node that replies.

        Raises:
            NotReady: this node has no placement yet.
        """
        told = await self.progress_by_node()
        placement = self._view.placement
        ours = {
            n: progress
            for n, progress in told.items()
            if progress.born_ms in (None, placement.born_ms)
        }
        if not placement.has_grown and self.has_no_seed_answered(ours):
            why = f"is waiting for {self._view.me} to reach another seed node"
            for node in ours.keys() - placement.members.keys():
                member = ours[node].seat._replace(state=PlacementRole.WAITS)
                ours[node] = replace(ours[node], seat=member, obstacle=why)
        return ClusterRebalanceProgress(placement, ours, self._view.removed_members())

    def has_no_seed_answered(self, told: Mapping[NodeId, RebalanceProgress]) -> bool:
        """Whether this node has other seeds, and none of them has replied.

        A node that has just founded a cluster then does not admit other nodes, because it may have
        lost its disk while its real cluster is unreachable. As long as it stays alone, it cannot
        acknowledge a write with a quorum of two in what would be a second cluster.
        """
        return bool(self._other_seeds) and self._other_seeds.isdisjoint(told)

    async def progress_by_node(self) -> dict[NodeId, RebalanceProgress]:
        """The progress of each node that replies in time."""
        told = {}
        for node, reply in (await self.call_reachable_nodes(ReadProgress())).items():
            try:
                if isinstance(reply, ProgressReply) and not self._view.is_removed(node):
                    told[node] = decode_progress(reply.progress)
            except CodecError as error:
                log.error(
                    "progress reply does not decode", extra={"peer": node, "reason": str(error)}
                )
        return told

    async def call_reachable_nodes(self, request: Request[R]) -> dict[NodeId, R | DynamoError]:
        """Send `request` to all reachable nodes, this one included, and return their replies."""
        requests = dict.fromkeys(sorted(self._view.reachable), request)
        return await call_all(self._send, requests, ANSWER_S_MAX)
