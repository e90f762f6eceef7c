"""Recognizes a network partition by comparing the views of several nodes.

A single node cannot distinguish a stopped peer from one behind a broken link. An observer that gets
responses from both can. Two nodes are on the same *side* if a chain of working links, in either
direction, connects them. A bridge node or a one-way link therefore leaves a single side with broken
links. The result does not depend on the order of the views.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from dynamo.core.ids import NodeId
from dynamo.core.reports.members import MemberList
from dynamo.core.reports.verdict import Health

_Links = dict[NodeId, dict[NodeId, bool]]
"""For each node that reported, whether it reaches each member that it knows."""


class Side(NamedTuple):
    """A group of connected nodes, and the most complete health status among theirs."""

    nodes: Sequence[NodeId]
    health: Health


class Reachability(NamedTuple):
    """The state of the network. Each member is on one side, or `not_serving`, or `silent`.

    Attributes:
        sides: the groups of connected nodes; there are several during a network partition.
        broken_links: for each node, the nodes of its own side that it cannot reach.
        not_serving: running nodes that no side reaches, and that provided no health status.
        silent: members that did not respond, and that no responding node reaches.
    """

    sides: Sequence[Side]
    broken_links: Mapping[NodeId, Sequence[NodeId]]
    not_serving: Sequence[NodeId]
    silent: Sequence[NodeId]

    @property
    def is_partitioned(self) -> bool:
        """Whether there are several sides."""
        return len(self.sides) > 1


def name_order(node: NodeId) -> tuple[int, NodeId]:
    """A sort key that puts n2 before n10."""
    return len(node), node


def has_unreachable_peers(health: Health) -> bool:
    """Whether any node in this report cannot reach one of its peers."""
    return any(
        node.opinion != "up" or (node.vitals and node.vitals.unreached) for node in health.nodes
    )


def is_same_cluster(members: MemberList, health: Health, other: MemberList) -> bool:
    """Whether `other` comes from the cluster that `members` and `health` describe.

    Regions and unrelated clusters can have the same name and node IDs, so the lists must also agree
    on a member's peer address. One is enough, because addresses can change during a partition.
    """
    if any(other.node in node.vitals.strangers for node in health.nodes if node.vitals):
        return False
    addresses = {member.node: member.rpc for member in members.present_members}
    is_removed = any(
        member.node == other.node and member.state == "removed" for member in members.members
    )
    shares_address = any(addresses.get(member.node) == member.rpc for member in other.members)
    return other.cluster == members.cluster and shares_address and not is_removed


def diagnose_reachability(
    healths: Sequence[Health], member_lists: Sequence[MemberList]
) -> Reachability:
    """Compare the health reports and member lists that nodes of one cluster provided."""
    links = _reported_links(healths, member_lists)
    most_complete_first = sorted(healths, key=_completeness_order)
    sides = []
    broken_links = {}
    not_serving: set[NodeId] = set()
    silent = {peer for peers in links.values() for peer in peers}
    for group in _connected_groups(links):
        silent -= group
        health = next((health for health in most_complete_first if health.node in group), None)
        if health is None:
            not_serving |= group
            continue
        sides.append(Side(_in_order(group), health))
        for node in _in_order(group & links.keys()):
            if unreached := [peer for peer in group if links[node].get(peer) is False]:
                broken_links[node] = _in_order(unreached)
    return Reachability(sides, broken_links, _in_order(not_serving), _in_order(silent))


def _in_order(nodes: Iterable[NodeId]) -> list[NodeId]:
    return sorted(nodes, key=name_order)


def _completeness_order(health: Health) -> tuple[int, tuple[int, NodeId]]:
    reports = [node for node in health.nodes if node.vitals]
    return -len(reports), name_order(health.node)


def _reported_links(healths: Sequence[Health], member_lists: Sequence[MemberList]) -> _Links:
    """The reports were made at different times. A link works only if all of them say so."""
    links: _Links = {}

    def record(node: NodeId, peer: NodeId, *, works: bool) -> None:
        peers = links.setdefault(node, {})
        if peer != node:
            peers[peer] = works and peers.get(peer, True)

    for members in member_lists:
        for member in members.present_members:
            record(members.node, member.node, works=member.opinion == "up")
    for health in healths:
        for reporter in health.nodes:
            record(health.node, reporter.node, works=reporter.opinion == "up")
            if reporter.vitals is not None:
                unreached = set(reporter.vitals.unreached)
                for peer in health.nodes:
                    record(reporter.node, peer.node, works=peer.node not in unreached)
    return links


def _connected_groups(links: _Links) -> list[Set[NodeId]]:
    neighbours = defaultdict[NodeId, set[NodeId]](set)
    for node, peers in links.items():
        for peer, works in peers.items():
            if works:
                neighbours[node].add(peer)
                neighbours[peer].add(node)
    groups: list[Set[NodeId]] = []
    for first in _in_order(links.keys() | neighbours.keys()):
        if any(first in group for group in groups):
            continue
        found = {first}
        pending = [first]
        while pending:
            new = neighbours[pending.pop()] - found
            found |= new
            pending.extend(new)
        groups.append(found)
    return groups
