"""Routes sloppy requests around peers that have sent nothing for their whole grace period.

The failure detector needs another second or two to mark such a peer as down. Until then, each
request that needs the peer would ask it, find it to be a straggler, and turn to a stand-in on the
slow path. Asking the stand-in from the start gives the same response at a fraction of the cost.

A request keeps its usual route if it does not need a silent peer, or cannot succeed without one.
"""

from collections.abc import Callable
from typing import Final

from dynamo.core.cluster.ring import Route
from dynamo.core.cluster.route_rules import ALL_SLOTS, BELOW_QUORUM, COMPLETE, evaluate_replies
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.prober import Prober

_ROUTES_MAX: Final = 4096


class SilentPeers:
    """The peers that are still connected, but that new requests may treat as down.

    Attributes:
        nodes: those peers. Each has a probe in flight, and is removed when that probe ends.
        on_removed: called after each such removal.
    """

    def __init__(self, view: ClusterView, prober: Prober) -> None:
        self.nodes: set[NodeId] = set()
        self.on_removed: Callable[[], None] = lambda: None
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
        self.on_removed()

    def route_around(self, route: Route, quorum: ReadQuorum | WriteQuorum) -> Route:
        """The route that a sloppy request should take instead of the view's current `route`."""
        view = self._view
        if self._routes_valid_for != (view.ring, view.reachable, view.lagging, self.nodes):
            self._routes_valid_for = (
                view.ring,
                *map(set, (view.reachable, view.lagging, self.nodes)),
            )
            self._routes.clear()
        name = id(route.preference), quorum  # the ring keeps its preference lists
        if name not in self._routes:
            if len(self._routes) >= _ROUTES_MAX:
                self._routes.clear()
            self._routes[name] = self._find_detour(route, quorum)
        return self._routes[name] or route

    def _find_detour(self, route: Route, quorum: ReadQuorum | WriteQuorum) -> Route | None:
        responsive = [at for at, (node, _) in enumerate(route.slots) if node not in self.nodes]
        if evaluate_replies(route, quorum, sum(1 << at for at in responsive)) is COMPLETE:
            return None
        preference = route.preference
        detour = self._view.route_among(preference, self._view.reachable - self.nodes, sloppy=True)
        acks = quorum.awaited_acks if isinstance(quorum, WriteQuorum) else quorum.required_acks
        if preference.quorum_size_of(dict(detour.slots), detour.slots) < acks:
            return None
        return None if evaluate_replies(detour, quorum, ALL_SLOTS) is BELOW_QUORUM else detour
