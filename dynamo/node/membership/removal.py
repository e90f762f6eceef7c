"""Removes a node from the cluster permanently, on an operator's command (Dynamo 4.8.1).

A node that is merely down remains a member. The partitions of a removed node move to the other
nodes (`placement/rebalance_driver.py`), which copy them from the remaining replicas and receive the
hints for the removed node. A removed node can never return, because the data on its disk may since
have been deleted and collected. Its name stays removed, and its handshakes are rejected
(`gate.py`). To serve again, the machine needs a new name and an empty directory.

A removal does not need a majority, so it is also the way to recover when half of the members are
permanently lost: all remaining members decide the next placement together
(`core/rebalancing/paxos.py`). As a consequence, the two sides of a network partition can remove
each other. To detect this, nodes periodically dial the last known addresses of removed nodes.
`core/cluster/peer_admission.py` describes what happens when the sides meet.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from typing import Final

from dynamo.core.cluster.membership import MemberState
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, PeerError, StartupError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gate import YIELD_S, MembershipGate
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Job, Part
from dynamo.rpc.peers import Peers

log = logging.getLogger(__name__)

PROBE_S: Final = YIELD_S / 3
"""The pause between two dials of removed nodes."""

_RECENT_REMOVALS: Final = 8


class NodeRemover(Part):
    """Removes other nodes, and checks whether removed nodes keep running as a separate cluster."""

    def __init__(
        self,
        view: ClusterView,
        peers: Peers,
        publisher: GossipRecordPublisher,
        gate: MembershipGate,
    ) -> None:
        self._view = view
        self._publisher = publisher
        self._peers = peers
        self._gate = gate
        self._probes = 0
        self._vacated: dict[NodeId, None] = {}  # in the order in which this node noticed them

    def jobs(self) -> Mapping[str, Job]:
        return {"removed nodes": self._probe}

    async def _probe(self) -> None:
        """Dial the removed nodes in turn, to detect those that still run as a separate cluster.

        Nodes already known to do so, and the most recently removed ones, are dialled more often.
        `MembershipGate` evaluates the handshakes.
        """
        await asyncio.sleep(PROBE_S)
        view = self._view
        in_use = {record.rpc for record in view.membership.present_members()}
        vacated = [
            member.node_id for member in view.membership.all_members() if member.rpc not in in_use
        ]
        rivals = [node for node in self._gate.split_brain_nodes if view.is_removed(node)]
        self._vacated |= dict.fromkeys(vacated)
        latest = set(list(self._vacated)[-_RECENT_REMOVALS:])
        recent = [node for node in vacated if node in latest]
        self._probes += 1
        due = {nodes[self._probes % len(nodes)] for nodes in (recent, vacated, rivals) if nodes}
        for node in sorted(due):
            with contextlib.suppress(PeerError):
                (await self._peers.dial(node)).abort()

    async def remove(self, node: NodeId, *, even_if_up: bool) -> None:
        """Remove `node`, and publish that. Does nothing if it is removed already.

        Args:
            node: the node to remove. A node cannot remove itself, as it could not tell the others.
            even_if_up: remove the node even if it is reachable. Data that only this node holds is
                then lost.

        Raises:
            BadRequest: `node` is unknown, is this node, is the last one with data, or can be
                reached.
            OutcomeUnknown: the removal is not on this node's disk yet, but is in effect.
        """
        view = self._view
        record = view.membership.get(node)
        if record is None:
            raise BadRequest(f"{node} is not a known member")
        if record.state is MemberState.REMOVED:
            return
        leave = (
            f"use `dynamo cluster change --leave {node}` to transfer its data and then remove it"
        )
        if node == view.me:
            raise BadRequest(f"{node} cannot remove itself; {leave}")
        others = {other for other in view.placement.voters if not view.is_removed(other)} - {node}
        if not others:
            raise BadRequest(
                f"cannot remove {node}: it is the last node that stores ring partitions"
            )
        if node in view.reachable and not even_if_up:
            raise BadRequest(
                f"{node} is up, and removing it would lose any data stored only there; {leave}"
            )
        log.warning("node removed from the cluster", extra={"member": node})
        await self._publisher.publish(record.as_removed().to_gossip_record())


async def recheck_mutual_removal(gate: MembershipGate, peers: Peers) -> None:
    """Ask the rival that stopped this node again, and unlock the directory if that was a mistake.

    Raises:
        StartupError: it was a mistake. This process still cannot serve, because its start is not
            recorded in the directory's history.
        StorageError: the directory cannot be unlocked.
    """
    if (rival := gate.rival_to_ask_again) is None:
        return
    with contextlib.suppress(PeerError):
        (await peers.dial(rival)).abort()
    if gate.is_split_disproved:
        gate.readmit()
        raise StartupError(
            f"{rival} confirmed that this node was stopped by mistake, and its data directory is"
            " usable again; start the node once more to rejoin"
        )
