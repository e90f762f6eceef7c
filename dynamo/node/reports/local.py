"""Answers operators' questions about one node: its members, its data, its figures."""

import os
from collections import Counter
from collections.abc import Callable, Sequence

from dynamo.core.figures import Figure, named
from dynamo.core.ids import NodeId
from dynamo.core.tombstones import TombstoneReport
from dynamo.node.maintenance import Maintenance
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.links import Links
from dynamo.node.stats import Stats
from dynamo.node.stores import Stores

Figures = dict[str, int | float | str | list[str]]


class Operations:
    """The reports of one node for its operator.

    Attributes:
        figures: all figures of this node.
    """

    def __init__(
        self,
        view: ClusterView,
        links: Links,
        stores: Stores,
        maintenance: Maintenance,
        stats: Stats,
        figures: Sequence[Figure],
        clock_s: Callable[[], float],
        wall_ms: Callable[[], int],
    ) -> None:
        self._view = view
        self._links = links
        self._stores = stores
        self._maintenance = maintenance
        self._stats = stats
        self._clock_s = clock_s
        self._wall_ms = wall_ms
        self.figures = figures

    def opinion(self, node: NodeId) -> str:
        """This node's opinion of another: up, suspect or down."""
        return str(self._links.heartbeats.opinion(node))

    def members(self) -> list[dict[str, object]]:
        """All members that this node knows, with its opinion of them."""
        now_s = self._clock_s()
        owned = Counter(self._view.ring.owners())
        seats = placement.members if (placement := self._view.ring.placement) else {}
        duplicates = self._links.instances.duplicates(now_s)
        return [
            {
                "node": record.node_id,
                "state": record.state.name.lower(),
                "incarnation": record.incarnation,
                "rpc": str(record.rpc),
                "http": str(record.http),
                "zone": seats.get(record.node_id, record).zone,
                "weight": seats.get(record.node_id, record).weight,
                "tokens": owned[record.node_id],
                "opinion": self.opinion(record.node_id),
                "phi": round(self._links.heartbeats.phi(record.node_id), 2),
                "duplicate": duplicates.get(record.node_id),
            }
            for record in self._view.membership.all()
        ]

    def local(self, key: bytes) -> tuple[bytes | None, dict[NodeId, bytes]]:
        """The data of an encoded key on this node: its copy, and its hints by target."""
        return self._stores.of(key)

    def hints(self) -> list[dict[str, object]]:
        """The hints of this node, by target."""
        view, now_ms = self._view, self._wall_ms()
        return [
            {
                "for": target,
                "hints": held.hints,
                "bytes": held.size_bytes,
                "oldest_age_s": self._oldest_age_s(target, now_ms),
                "reachable": target in view.reachable,
                "removed": view.is_removed(target),
            }
            for target in sorted(self._stores.hints.targets())
            for held in [self._stores.hints.held_for(target)]
        ]

    def _oldest_age_s(self, target: NodeId, now_ms: int) -> float | None:
        """The age of the first hint; None while its row is being repaired."""
        rows = self._stores.hints.rows(target, 0, 1)
        return max(now_ms - rows[0].hinted_at_ms, 0) / 1000 if rows else None

    async def wait_for_hints(self, timeout_s: float) -> dict[str, object]:
        """Wait until all hints that are held now are delivered, or until the time limit.

        Raises:
            Overloaded: too many callers wait already.
        """
        waited = await self._maintenance.handoff.wait(timeout_s)
        return {
            "waited_for": waited.waited_for,
            "held": sum(waited.left.values()),
            "for": waited.left,
        }

    def tombstones(self) -> TombstoneReport:
        """The number of deleted keys, and why those that this node should forget must wait."""
        return self._maintenance.tombstones.report()

    def read_stats(self) -> Figures:
        """All figures, by the names in `/stats`."""
        return {
            **named(self.figures),
            **self._stats.recent_counts(),
            "os_pid": os.getpid(),
            "ring_members": [str(holder.node_id) for holder in self._view.membership.holders()],
            "connected_nodes": sorted(str(node) for node in self._links.peers.connected),
        }
