"""Applies the majority rule (`core/quorums/grace.py`) to one read or write."""

from collections.abc import Iterable, Set

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.ids import NodeId
from dynamo.core.quorums.grace import primaries_to_await
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.timing import TIMER_SLACK_S
from dynamo.node.context import NodeContext
from dynamo.node.peers.straggler_detector import StragglerDetector


class PrimaryWait:
    """Tracks the primaries that a request must still wait for. Times are stopwatch readings."""

    def __init__(
        self,
        ctx: NodeContext,
        detector: StragglerDetector,
        quorum: ReadQuorum | WriteQuorum,
        preference: PreferenceList,
        until_s: float,
    ) -> None:
        self._ctx = ctx
        self._detector = detector
        self._quorum = quorum
        self._sets = preference.replica_sets
        self.until_s = until_s
        self._past_grace = set(detector.silent_peers.nodes)
        self._probed_from_s: float | None = None
        self._delivered_s: dict[NodeId, float] = {}
        self._serving: set[NodeId] = set()

    def awaited(self, included: Set[NodeId], pending: Set[NodeId]) -> set[NodeId]:
        """The primaries in `pending` that the request must wait for, given the evidence so far."""
        if self._ctx.stopwatch_s() >= self.until_s - TIMER_SLACK_S:
            return set()
        return primaries_to_await(
            self._quorum, self._sets, included | self._serving, pending - self._past_grace
        )

    def poll(self, included: Set[NodeId], pending: Set[NodeId]) -> set[NodeId]:
        """Like `awaited`, but also probe those primaries, and drop any whose grace has ended."""
        awaited = self.awaited(included, pending)
        self._past_grace.update(filter(self._detector.is_past_grace, sorted(awaited)))
        awaited -= self._past_grace
        if awaited:
            self._detector.watcher.wake_at(self.until_s)
        return awaited

    def track_delivery(self, pending: Iterable[NodeId]) -> None:
        """Include the nodes that serve a small write although their disks have not stored it.

        A connection delivers messages in order, so a node that answers a later probe has the write.
        If the connection had broken in between, the node would not be pending. A replica serves the
        write once it has been waiting for the disk for `serve_uncommitted_after_s`.

        A probe overtakes a write that travels in pieces, so it proves nothing while any write does.
        """
        now_s = self._ctx.stopwatch_s()
        detector = self._detector
        if self._probed_from_s is None:
            self._probed_from_s = now_s
        self._serving = set()
        for node in sorted(pending):
            # Writes in pieces wake no request, so the next probe's reply always has to.
            responsive_at_s = detector.responsive_at_s(node)
            if self._ctx.slow_links.writes_in_pieces.get(node):
                continue
            if node not in self._delivered_s:
                if responsive_at_s < self._probed_from_s:
                    continue
                self._delivered_s[node] = now_s
            serves_from_s = self._delivered_s[node] + detector.serve_uncommitted_after_s
            if now_s > serves_from_s:
                self._serving.add(node)
            else:
                detector.watcher.wake_at(serves_from_s + 2 * TIMER_SLACK_S)
