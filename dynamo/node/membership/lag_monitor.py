"""Detects whether this node is far slower than its peers (*lags*), and tracks which peers are.

A slow node asks its peers for their network and disk delays, and reports in the same message
whether it considers itself to be lagging. Because each node assesses only itself, all nodes rank a
key's primaries in the same order, and do not compete to coordinate the key. A cluster without a
slow node sends no messages. `core/cluster/lag.py` defines what counts as lagging.

Nodes may disagree in two cases. A fast node presumes that a peer is lagging while the peer's report
is crossing a very slow link, and while the peer is too slow to connect and send it.

A lagging node still receives writes and counts towards quorums, so a misclassification does not put
data at risk.
"""

import asyncio
import logging
import math
from collections.abc import Mapping, Sequence
from statistics import median_low
from typing import Final

from dynamo.core.cluster.lag import CHECK_INTERVAL_S, DELAY_S_MAX, LagDetector, is_lag_evident
from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import DynamoError, NotReady
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.heartbeats import Heartbeats
from dynamo.node.part import Handlers, IncomingCall, Job, Part
from dynamo.rpc.messages.membership import CompareDelay, DelayReply
from dynamo.storage.engine import DeleteRow, Engine
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

LEASE_S: Final = 4.0
"""How long a peer counts as lagging after reporting it; also the timeout of `CompareDelay`."""

BUSY_S: Final = 0.1
"""If the lag check itself wakes up this late, it ignores the measured network and disk delay.

The event loop is busy then, which inflates all measurements.
"""

_CHECKS_PER_SAMPLE: Final = round(LEASE_S / CHECK_INTERVAL_S)
"""In a large cluster, a slow node compares itself with one sample of its peers after another.

Most nodes in a sample may be slow too. Each sample is kept for as long as its replies may take.
"""

DISK_PROBE_BATCH: Final = (DeleteRow(Table.META, b"probe"),)
"""A write that changes nothing, committed only to measure the disk's flush latency."""


class LagMonitor(Part):
    """Keeps `ClusterView.lagging` up to date."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        engine: Engine,
        heartbeats: Heartbeats,
        send: Send,
    ) -> None:
        self._view = view
        self._engine = engine
        self._heartbeats = heartbeats
        self._send = send
        self._clock_s = ctx.clock_s
        self._detector = LagDetector()
        self._delays_s: dict[NodeId, float | None] = {}
        self._comparisons = 0
        self._unstored_since_s = math.inf
        self._peer_reported_at_s: dict[NodeId, float] = {}
        self._verdict_due_at_s: dict[NodeId, float] = {}
        heartbeats.on_too_slow_to_dial_back = self._presume_lag
        view.on_placement.append(self._on_placement)

    def handlers(self) -> Handlers:
        return {CompareDelay: self._answer}

    def jobs(self) -> Mapping[str, Job]:
        return {"lag": self._step}

    def metrics(self) -> Sequence[Metric]:
        meaning = (
            "1 while this node is much slower than most peers, or cannot store the placement that"
            " they use"
        )
        return [Gauge("lagging", meaning, lambda: int(self._detector.is_lagging))]

    async def _step(self) -> None:
        view = self._view
        detector = self._detector
        due_s = self._clock_s() + CHECK_INTERVAL_S
        await asyncio.sleep(CHECK_INTERVAL_S)
        now_s = self._clock_s()
        was_lagging = detector.is_lagging
        for node in sorted(view.lagging - {view.me}):
            self._note(node, is_lagging=now_s - self._peer_reported_at_s[node] < LEASE_S)
        is_busy = now_s - due_s >= BUSY_S
        delay_s = max(0.0 if is_busy else self._delay_s(), self._placement_wait_s(now_s))
        if not (was_lagging or delay_s > DELAY_S_MAX):
            detector.check(delay_s, (), now_s, is_needed=False)
            self._delays_s.clear()
            self._comparisons = 0
            return
        peers = sorted(view.reachable - {view.me})
        # Compare with storage nodes only: a gateway writes no data, so its delay is not typical.
        storing = sorted(view.ring.units.outside_unit_of(view.me, view.reachable_storage_nodes()))
        step = 1 if was_lagging else self._heartbeats.intervals_per_rotation
        sample = storing[self._comparisons // _CHECKS_PER_SAMPLE % step :: step]
        self._comparisons += 1
        delays_s = [self._typical_delay_s(nodes) for nodes in view.ring.units.group(sample)]
        detector.check(
            delay_s, delays_s, now_s, is_needed=view.me not in view.lagging_nodes_to_avoid()
        )
        view.is_slow = detector.is_slow
        self._note(view.me, is_lagging=detector.is_lagging)
        # This is sent before any write that this node forwards, so the peer already knows that this
        # node lags, and does not forward the write back.
        for node in peers if was_lagging or detector.is_lagging else sample:
            self._send(node, CompareDelay(detector.is_lagging), LEASE_S, self._on_reply)
        self._probe_disk()

    def _delay_s(self) -> float:
        disk_delay_s = max(self._engine.commit_delay_s, self._engine.read_delay_s)
        return self._heartbeats.median_round_trip_s() + disk_delay_s

    def _typical_delay_s(self, nodes: Sequence[NodeId]) -> float | None:
        """The median of the delays that these peers have reported; None if none has."""
        reported_s = [delay_s for delay_s in map(self._delays_s.get, nodes) if delay_s is not None]
        return median_low(reported_s) if reported_s else None

    def _placement_wait_s(self, now_s: float) -> float:
        """How long a placement that a peer uses has been waiting for the disk; 0 if none is.

        A full disk rejects the placement quickly, but the node is just as unable to coordinate as
        if the disk hung. This wait is not included in the delay reported to peers, because it would
        make a slow peer look normal.
        """
        view = self._view
        if view.ring.epoch >= view.peer_epoch or view.ring.epoch >= view.known_epoch:
            return 0.0
        self._unstored_since_s = min(self._unstored_since_s, now_s)
        return now_s - self._unstored_since_s

    def _on_placement(self) -> None:
        self._unstored_since_s = math.inf

    def _probe_disk(self) -> None:
        """Commit a no-op if the disk is idle, so that its measured latency stays current."""
        if not self._engine.queued_bytes:
            self._engine.commit(DISK_PROBE_BATCH, lambda _error: None)

    def _presume_lag(self, node: NodeId) -> None:
        self._peer_reported_at_s[node] = self._clock_s()
        self._note(node, is_lagging=True)

    def _answer(self, request: CompareDelay, incoming: IncomingCall) -> None:
        node = incoming.node
        now_s = self._clock_s()
        if now_s - self._peer_reported_at_s.get(node, -math.inf) >= LEASE_S:  # its first query
            self._verdict_due_at_s[node] = now_s + LEASE_S
        self._peer_reported_at_s[node] = now_s
        is_undecided = now_s < self._verdict_due_at_s.get(node, -math.inf)
        is_evident = is_lag_evident(self._heartbeats.round_trip_s(node), self._delay_s())
        self._note(node, is_lagging=request.is_lagging or (is_undecided and is_evident))
        self._probe_disk()
        if self._view.reachable - {self._view.me}:
            incoming.respond(DelayReply(round(1000 * self._delay_s())))
        else:
            incoming.respond(
                NotReady("no peer is reachable, so there is no round-trip time to compare")
            )

    def _on_reply(self, node: NodeId, reply: DelayReply | DynamoError) -> None:
        self._delays_s[node] = None if isinstance(reply, DynamoError) else reply.delay_ms / 1000

    def _note(self, node: NodeId, *, is_lagging: bool) -> None:
        # An unreachable node never counts as lagging: it may restart, and forget that it lagged.
        is_lagging &= node in self._view.reachable
        if is_lagging != (node in self._view.lagging):
            self._view.lagging ^= {node}
            log.warning(
                "node is lagging" if is_lagging else "node is no longer lagging",
                extra={"peer": node},
            )
