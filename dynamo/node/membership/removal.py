"""Removes a node from the cluster permanently, on an operator's command (Dynamo 4.8.1).

A node that is only down remains a member. The partitions of a removed node move to the others
(`placement/steering.py`), which copy them from the remaining replicas and receive the hints for the
removed node. It never returns: the data on its disk may have been deleted and forgotten since. So
its name stays removed, and its requests and votes are refused. To serve again, a machine needs a
new name and an empty directory.

A removal needs no majority, so it is also the way out when half of the members are gone for good:
all that are left decide the next placement together (`core/moves/agreement.py`).
"""

import logging

from dynamo.core.cluster.membership import MemberState
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.publishing import Publisher

log = logging.getLogger(__name__)


class Removal:
    """Removes other nodes."""

    def __init__(self, view: ClusterView, publisher: Publisher) -> None:
        self._view = view
        self._publisher = publisher

    async def remove(self, node: NodeId, *, even_if_up: bool) -> None:
        """Remove `node`, and publish that. Does nothing if it is removed already.

        Args:
            node: another node than this one, which could not tell the others afterwards.
            even_if_up: remove it even if it can be reached. Data that only it holds is lost then.

        Raises:
            BadRequest: `node` is unknown, is this node, is the last one with data, or can be
                reached.
            OutcomeUnknown: the removal is not on this node's disk yet, but is in effect.
        """
        view = self._view
        record = view.membership.get(node)
        if record is None:
            raise BadRequest(f"{node} is not known here")
        if record.state is MemberState.REMOVED:
            return
        if node == view.me:
            raise BadRequest(f"{node} cannot remove itself: ask another node")
        others = {other for other in view.placement.voters if not view.is_removed(other)} - {node}
        if not others:
            raise BadRequest(f"{node} is the last node that holds a part of the ring")
        if node in view.reachable and not even_if_up:
            raise BadRequest(f"{node} is up: stop it first, or what only it holds is lost")
        log.warning("a node is removed", extra={"member": node})
        await self._publisher.publish(record.removed().to_fact())
