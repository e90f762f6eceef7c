"""Chooses the nodes without which a read is repeated, when replicas are late or have failed.

Stand-ins hold only recent writes, so on their own they would report most keys as missing. A read
therefore uses them only if the responsive primaries are too few, and replaces a key's last primary
only if that node has stopped responding altogether. A read that could lose data also follows the
majority rule (`core/quorums/grace.py`).
"""

from dynamo.core.cluster.preference_list import PreferenceList, Route
from dynamo.core.ids import NodeId
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.core.quorums.timing import LAST_PRIMARY_SILENCE
from dynamo.errors import Overloaded, UnknownEpoch
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.node.requests.reads.quorum_read import QuorumRead


class Rerouted(Exception):
    """A read was waiting only for stragglers, and must be repeated without them."""


class ReadRouter:
    """Chooses the route for each attempt at one read."""

    def __init__(
        self, view: ClusterView, detector: StragglerDetector, request: AnyKeyRequest
    ) -> None:
        self._view = view
        self._detector = detector
        self._request = request
        self._excluded: set[NodeId] = set()
        self._stragglers: set[NodeId] = set()
        self._detour: Route | None = None

    def next_route(self) -> Route:
        """The nodes to ask in the next attempt."""
        quorum = self._request.read
        detour = self._detour
        self._detour = None
        route = self._view.route(self._request.encoded, quorum.n, sloppy=quorum.sloppy)
        if detour is not None and detour.epoch == route.epoch:
            return detour
        if self._excluded:
            return self._view.sloppy_route_without(route, self._excluded)
        if self._detector.silent_peers.nodes:
            return self._request.route_around(self._detector.silent_peers, route, quorum)
        return route

    def reroute_if_stalled(self, read: QuorumRead) -> bool:
        """End an attempt with `Rerouted` if possible. Returns whether it is still waiting."""
        self._detector.watcher.wake_on(read)
        read.poll_primaries()
        if read.is_over:
            return False
        request = self._request
        quorum = self._request.read
        preference = read.route.preference
        awaited = read.awaited_nodes()
        stragglers, responsive = self._detector.find(
            awaited, request.responsive_nodes_needed, preference
        )
        self._stragglers |= stragglers
        if not (stragglers and request.may_bypass_stragglers) or stragglers != awaited.keys():
            return True
        if request.is_optional:
            read.expire()
            return False
        usable = read.answered_nodes().union(responsive)
        usable = usable.difference(stragglers, read.failures(), self._excluded)
        if not quorum.sloppy or self._meet_quorum(usable & set(preference.primaries), preference):
            usable.intersection_update(preference.primaries)
        primaries = set(preference.primaries).difference(
            preference.joining_replicas, self._excluded
        )
        if usable.isdisjoint(primaries) and not self._detector.are_silent(
            primaries & self._view.reachable, LAST_PRIMARY_SILENCE
        ):
            return True
        pending = self._view.reachable.difference(read.failures(), self._excluded)
        if read.primary_wait is not None and read.primary_wait.poll(usable, pending):
            return True
        if not self._meet_quorum(usable, preference):
            if request.write_acks:
                read.expire()
            return not request.write_acks
        if request.trace is not None:
            request.trace.record_reroute(stragglers)
        self._detour = Route(preference.sloppy_slots_among(usable), preference, read.route.epoch)
        read.end(Rerouted())
        return False

    def _meet_quorum(self, nodes: set[NodeId], preference: PreferenceList) -> bool:
        slots = preference.sloppy_slots_among(nodes)
        tally = preference.new_read_tally(self._request.read, slots)
        return tally.verdict is not QuorumVerdict.LOST

    def exclude_failed_nodes(self, read: QuorumRead) -> bool:
        """After an attempt has missed its quorum, return whether stand-ins should be tried.

        An overloaded primary is not replaced, so that a busy cluster returns no stale values.
        """
        failures = read.failures()
        route = read.route
        has_stand_in = any(node in self._view.reachable for node in route.preference.stand_ins)
        # During a rebalance, a sloppy quorum also shrinks with the number of usable replicas.
        if not (self._request.read.sloppy and (has_stand_in or route.preference.joint_sets)):
            return False
        has_primary = any(
            route.can_coordinate(node) for node, _ in route.slots if node not in failures
        )
        replaceable = {
            node
            for node, reply in failures.items()
            if node not in self._view.reachable
            or node in self._stragglers
            or type(reply) is UnknownEpoch
            or (has_primary and type(reply) is not Overloaded)
        }
        is_new = not replaceable <= self._excluded
        self._excluded |= replaceable
        return is_new
