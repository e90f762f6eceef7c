"""Changes of a cluster: of its members, and of its feature level."""

from dynamo.api.quorum_advice import Access, weaker_quorums
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.cluster.levels import UpgradeStatus
from dynamo.core.ids import Key
from dynamo.errors import BadRequest, DeadlineExceeded, QuorumError, QuorumTooLarge
from dynamo.node.node import Node

_NAMED_LINKS_MAX = 3


class ClusterService:
    """The operator's requests that change the cluster.

    Attributes:
        plans: previews, begins and aborts membership changes, with their rebalancing.
        removal: removes a node without a rebalancing plan.
    """

    def __init__(self, node: Node) -> None:
        self.plans = node.plans
        self._node = node
        self.removal = node.removal
        self._view = node.view
        self._upgrade = node.upgrade

    def explain_quorum_error(self, error: QuorumError) -> None:
        """Set the error's `reason` if its quorum needs more nodes than the cluster has.

        No retry helps then.
        """
        if (members := len(self._view.peers()) + 1) < error.needed:
            error.reason = (
                f"this request requires {error.needed} nodes, but the cluster has only {members}:"
                " add nodes, or lower the bucket's n_val"
            )

    def describe_slow_links(self, error: QuorumError | DeadlineExceeded, key: Key) -> str:
        """Name the slow links that may have delayed a failed request; empty if there are none.

        If the key's name is empty, the request may have needed any peer.
        """
        slow_links = self._node.ctx.slow_links
        if not slow_links.by_peer:
            return ""
        replicas = {self._view.me, *self._view.peers()}
        if key.key:
            try:
                replicas = set(self._view.primaries(self._view.generations.encode_key(key)))
            except BadRequest:
                return ""
        links = [link for node in sorted(replicas) if (link := slow_links.link_to(node))]
        # A full link can make its peer seem unreachable.
        available = replicas & self._view.reachable | {link.node for link in links if link.is_full}
        if isinstance(error, QuorumError):
            usable = available if error.what in ("PR", "PW") else available | self._view.reachable
            if len(usable) < error.needed:
                return ""  # it would have failed at any speed
        names = [link.describe() for link in links if link.is_slow and link.node in available]
        if not names:
            return ""
        return f"{' and '.join(names[:_NAMED_LINKS_MAX])} may have delayed the request"

    def weaker_quorums(
        self, error: QuorumError, key: Key, options: RequestOptions, access: Access
    ) -> dict[str, int]:
        """The parameters with which a failed request would succeed; see `quorum_advice.py`."""
        try:
            return weaker_quorums(self._view, error, key, options, access)
        except QuorumTooLarge:
            return {}

    def has_counted_machines(self, error: QuorumError) -> bool:
        """Whether each response that a failed request needed had to come from another machine."""
        return 1 < error.needed <= self._view.ring.units.machines_max

    async def check_upgrade(self) -> UpgradeStatus:
        """Report the obstacles to an upgrade, without changing anything."""
        level = self._view.level
        level_max = self._upgrade.level_max
        obstacles = await self._upgrade.upgrade_blockers() if level < level_max else {}
        named = {str(node): reason for node, reason in obstacles.items()}
        return UpgradeStatus(level=level, level_max=level_max, obstacles=named)

    async def upgrade(self) -> UpgradeStatus:
        """Raise the cluster's feature level; for errors see `LevelUpgrader.raise_cluster_level`."""
        await self._upgrade.raise_cluster_level()
        return await self.check_upgrade()
