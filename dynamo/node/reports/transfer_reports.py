"""Reports this node's slow links and stalled hint deliveries, and their metrics."""

import math
from collections.abc import Sequence

from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import StallCause
from dynamo.core.reports.slow_links import SlowLink
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part
from dynamo.node.repair.handoff import Handoff
from dynamo.node.transfers.measured_link import MeasuredLink
from dynamo.storage.hints.hints import HintStore


class TransferReports(Part):
    """The progress of this node's repair traffic. It reports only on peers that are reachable."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, hints: HintStore, handoff: Handoff
    ) -> None:
        self._links = ctx.slow_links
        self._switches = ctx.repairs
        self._view = view
        self._hints = hints
        self._handoff = handoff

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "slow_links",
                "links to peers that transfers have filled in the last five minutes",
                lambda: len(self.slow_links()),
            ),
            Gauge(
                "slow_links_full",
                "links to peers whose speed is limiting repair now",
                lambda: sum(link.is_full for link in self.slow_links()),
            ),
            Gauge(
                "slow_link_bytes_per_second",
                "speed of transfers on the slowest of the slow links; 0 if there is none",
                lambda: min((link.bytes_per_s for link in self.slow_links()), default=0),
            ),
            Gauge(
                "slow_link_left_seconds",
                "longest estimated time for a slow link's hints and running transfers;"
                " 0 if unknown",
                lambda: max((link.left_s or 0 for link in self.slow_links()), default=0),
            ),
            Gauge(
                "hint_targets_stalled",
                "reachable nodes to which the delivery of hints has stalled",
                lambda: sum(bool(self.stall(node)[1]) for node in self._hints.counts_by_target()),
            ),
        ]

    def stall(self, target: NodeId) -> tuple[float, StallCause | None]:
        """The duration and cause of a stalled delivery. Otherwise the cause is None."""
        if not self._handoff.can_deliver(target):
            return 0, None
        if not self._switches.hinted_handoff:
            return 0, StallCause.HANDOFF_DISABLED
        return self._handoff.progress.stall(target) or (0, None)

    def slow_links(self) -> list[SlowLink]:
        """The links that are known to be slow. A mere suspicion is not reported."""
        return [link for peer in sorted(self._links.by_peer) if (link := self.slow_link_to(peer))]

    def slow_link_to(self, peer: NodeId) -> SlowLink | None:
        """The link to a peer, if it is known to be slow."""
        link = self._links.link_to(peer)
        if link is None or not link.is_slow or peer not in self._view.reachable:
            return None
        left_bytes = self._left_bytes(link)
        _, stall_cause = self.stall(peer)
        left_s = None
        if left_bytes and link.bytes_per_s and stall_cause is None:
            left_s = math.ceil(left_bytes / link.bytes_per_s)
        return SlowLink(
            peer=peer,
            bytes_per_s=link.bytes_per_s,
            is_full=link.is_full,
            left_bytes=left_bytes,
            left_s=left_s,
        )

    def _left_bytes(self, link: MeasuredLink) -> int:
        hint_bytes = self._hints.totals_for(link.node).size_bytes
        running_bytes = sum(transfer.size_bytes for transfer in link.transfers)
        arrived_bytes = sum(transfer.arrived_bytes for transfer in link.transfers)
        # A hint stays in the store while it is uploaded, and must not be counted twice.
        upload_bytes = sum(transfer.size_bytes for transfer in link.transfers if transfer.is_upload)
        return max(hint_bytes - upload_bytes, 0) + running_bytes - arrived_bytes
