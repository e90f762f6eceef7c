"""Delays the copies for a higher `n_val` until the hints that are older than it are delivered.

Reads and listings rely on a write having W copies, each on a primary or in a hint for one. A write
from before an increase of `n_val` has fewer. The added replicas make up for that by copying from
the old ones, which must therefore have the write first:

1. Every member uses the placement that begins the increase. From then on it rejects hints that were
   routed with fewer replicas (`node/peers/epochs.py`).
2. Every member has since had a moment without a hint for each target, in the affected buckets.

Until then, requests also need their quorum among the old replicas, as they did before the increase.
"""

from collections.abc import Iterable
from typing import Any, Final

from dynamo.core.cluster.placement import Placement
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.rebalance_progress import decode_progress
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import NotReady
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.hints import FindHints, HintsFound
from dynamo.rpc.messages.placement import ProgressReply, ReadProgress

ANSWER_S_MAX: Final = 2.0
HANDOFF_WAIT_MS: Final = 500


class OlderHints:
    """What the members have told this node about their hints during one increase of `n_val`."""

    def __init__(self, view: ClusterView, send: Send) -> None:
        self._view = view
        self._send = send
        self._epoch = view.ring.epoch
        self._informed: set[NodeId] = set()
        self._targets: dict[bytes, dict[NodeId, set[NodeId]]] = {
            prefix: {} for prefix in view.placement.raised_prefixes
        }

    def is_for(self, placement: Placement) -> bool:
        """Whether a later placement is still carrying out the same increase."""
        return any(placement.changed[partition] <= self._epoch for partition in placement.resizing)

    async def check_delivered(self) -> None:
        """Ask the members that may still hold older hints.

        Raises:
            NotReady: some members hold such hints, or have not answered.
            CodecError: a reply is malformed.
        """
        view = self._view
        members = view.placement.members.keys() - view.placement.departed_members
        members -= view.removed_members()
        for node, reply in (await self._ask(members - self._informed, ReadProgress())).items():
            is_answer = isinstance(reply, ProgressReply)
            if is_answer and decode_progress(reply.progress).epoch >= self._epoch:
                self._informed.add(node)
        holders = set[NodeId]()
        for prefix, targets in self._targets.items():
            await self._ask_for_hints(prefix, members & self._informed)
            holders.update(node for node in members if targets.get(node) != set())
        if holders:
            raise NotReady(
                f"cannot raise n_val while {list_nodes(sorted(holders))} may hold undelivered"
                " hints; start or remove any node that is down, enable `hinted_handoff`, and see"
                " `dynamo hints`"
            )

    async def _ask_for_hints(self, prefix: bytes, nodes: Iterable[NodeId]) -> None:
        """Hints that a node stores after its first reply belong to later writes."""
        known = self._targets[prefix]
        request = FindHints(prefix, HANDOFF_WAIT_MS)
        holders = [node for node in nodes if known.get(node) != set()]
        for node, reply in (await self._ask(holders, request)).items():
            if isinstance(reply, HintsFound):
                targets = set(reply.targets)
                known[node] = known.get(node, targets) & targets

    async def _ask(self, nodes: Iterable[NodeId], request: Request[Any]) -> dict[NodeId, Any]:
        reachable = sorted(self._view.reachable.intersection(nodes))
        return await call_all(self._send, dict.fromkeys(reachable, request), ANSWER_S_MAX)
