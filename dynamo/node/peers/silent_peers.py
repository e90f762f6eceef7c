"""Adapts the routes of sloppy requests to peers that have sent nothing for their grace period.

The failure detector needs another second or two to mark such a peer as down. Until then, each
request that needs the peer would ask it, find it to be a straggler, and turn to a stand-in in a
task. Asking the stand-in from the start gives the same response at a fraction of the cost.

A read leaves the peer out. A write is still sent to it, so that the peer has the write as soon as
it recovers, and can still complete the quorum if a stand-in fails.
"""

from typing import Final

from dynamo.core.cluster.preference_list import Route, Slot
from dynamo.core.cluster.route_rules import BELOW_QUORUM, COMPLETE, Progress, evaluate_replies
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.prober import Prober

_ROUTES_MAX: Final = 4096


class SilentPeers:
    """The peers that are still connected, but that new requests need not wait for.

    Attributes:
        nodes: those peers. Each has a probe in flight, and is removed when that probe ends.
    """

    def __init__(self, view: ClusterView, prober: Prober) -> None:
        self.nodes: set[NodeId] = set()
        self._view = view
        self._prober = prober
        self._routes: dict[tuple[int, ReadQuorum | WriteQuorum], Route | None] = {}
        self._routes_valid_for: object = None

    def add(self, node: NodeId) -> None:
        """Route around a peer until its current probe is answered or fails."""
        self.nodes.add(node)
        self._prober.subscribe(node, self._prober.log.sent_s[node], self._on_probed)

    def _on_probed(self, node: NodeId, _is_answered: bool) -> None:
        self.nodes.discard(node)

    def route_around(self, route: Route, quorum: ReadQuorum | WriteQuorum) -> Route:
        """The route that a sloppy request should take instead of the view's current `route`."""
        view = self._view
        inputs = view.reachable, view.lagging, self.nodes
        if self._routes_valid_for != (view.ring, *inputs):
            self._routes_valid_for = view.ring, *map(set, inputs)
            self._routes.clear()
        name = id(route.preference), quorum  # the ring keeps its preference lists
        if name not in self._routes:
            if len(self._routes) >= _ROUTES_MAX:
                self._routes.clear()
            self._routes[name] = self._find_detour(route, quorum)
        return self._routes[name] or route

    def _find_detour(self, route: Route, quorum: ReadQuorum | WriteQuorum) -> Route | None:
        """None if the request does not need a silent peer, or cannot succeed without one."""
        # During a rebalance, the size of a sloppy quorum depends on the nodes that were asked
        # first.
        if route.preference.joint_sets or self._progress(route, quorum) is COMPLETE:
            return None
        if isinstance(quorum, WriteQuorum):
            detour = self._with_stand_ins(route, quorum)
        else:
            detour = self._view.sloppy_route_without(route, self.nodes)
        return None if self._progress(detour, quorum) is BELOW_QUORUM else detour

    def _with_stand_ins(self, route: Route, quorum: WriteQuorum) -> Route:
        """Add as many stand-ins for silent peers as the quorum needs, as hedging would."""
        preference = route.preference
        if len(route.slots) < len(preference.primaries):  # stand-ins have already run out
            return route
        for node, stands_in_for in route.slots:
            if node not in self.nodes or self._progress(route, quorum) is not BELOW_QUORUM:
                continue
            primary = stands_in_for or node
            asked = dict(route.slots).keys()
            usable = self._view.reachable - self.nodes - asked
            free = filter(usable.__contains__, preference.stand_ins)
            eligible = preference.eligible_stand_ins(primary, free, route.slots)
            if (stand_in := preference.best_stand_in(eligible, asked - {node})) is not None:
                route = Route((*route.slots, Slot(stand_in, primary)), preference, route.epoch)
        return route

    def _progress(self, route: Route, quorum: ReadQuorum | WriteQuorum) -> Progress:
        """How far the replies of all nodes except the silent ones take a request."""
        responsive = [at for at, (node, _) in enumerate(route.slots) if node not in self.nodes]
        return evaluate_replies(route, quorum, sum(1 << at for at in responsive))
