"""Makes the reports about this node alone, which its operator and its peers ask for."""

from collections import Counter
from collections.abc import Callable, Mapping

from msgspec.structs import replace

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.failure_detector import PeerStatus
from dynamo.core.ids import NodeId, decode_key, type_prefix
from dynamo.core.reports.key_copies import CopyExcerpt, summarize_copy
from dynamo.core.reports.local_copies import EarlyDelivery, Hints, KeptHints
from dynamo.core.reports.node_health import NOTABLE_DELAY_MS, RECENT_MIN, LocalHealthReport
from dynamo.core.reports.regions import Regions
from dynamo.core.reports.tombstones import Tombstones
from dynamo.errors import StorageError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.rollback_check import RollbackCheck
from dynamo.node.peers.links import PeerLinks
from dynamo.node.reports.hidden_write_log import HiddenWriteLog
from dynamo.node.reports.limit_usage import near_limits
from dynamo.node.reports.recorder import MetricsRecorder
from dynamo.node.reports.transfer_reports import TransferReports
from dynamo.node.stores.stores import Stores
from dynamo.node.tombstones.collector import TombstoneCollector
from dynamo.node.tombstones.expired_keys import ExpiredKeyCollector
from dynamo.storage.records import partition_prefix, prefix_range_end
from dynamo.storage.tables import Table


class LocalReports:
    """The reports about this node."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        gate: MembershipGate,
        rollback_check: RollbackCheck,
        is_serving: Callable[[], bool],
        links: PeerLinks,
        tombstones: TombstoneCollector,
        expired: ExpiredKeyCollector,
        recorder: MetricsRecorder,
        hidden_writes: HiddenWriteLog,
        transfers: TransferReports,
        *,
        early_delivery: Callable[[NodeId], EarlyDelivery],
        regions: Callable[[], Regions] = Regions,
        blocked_transactions: Callable[[], list[str]] = list,
    ) -> None:
        self._view = view
        self.links = links
        self._stores = stores
        self._tombstones = tombstones
        self._expired = expired
        self._gate = gate
        self._rollback_check = rollback_check
        self.recorder = recorder
        self.hidden_writes = hidden_writes.report
        self._clock_s = ctx.clock_s
        self._started_s = ctx.clock_s()
        self._wall_ms = ctx.wall_ms
        self._time = time
        self._siblings_max = ctx.config.siblings_max
        self._is_serving = is_serving
        self._regions = regions
        self._blocked_transactions = blocked_transactions
        self._transfers = transfers
        self._early_delivery = early_delivery
        links.heartbeats.on_peer_status.append(self._on_peer_status)

    def _on_peer_status(self, _peer: NodeId, status: PeerStatus) -> None:
        if status is PeerStatus.UP and self._view.peers() <= self._view.reachable:
            self.recorder.record_recovery()

    def health_report(self) -> LocalHealthReport:
        """This node's input to the cluster's health verdict."""
        recorder = self.recorder
        trees = self._stores.trees
        engine = self._stores.engine
        minute, minute_s = recorder.counts_within(60)
        repairs = ("read_repairs", "exchange_keys_pulled", "exchange_keys_pushed")
        expiry = "certificate_expires_seconds"
        refused = "certificate_files_refused"
        recent, _ = recorder.counts_within(60 * RECENT_MIN)
        keys = trees.key_count()
        return LocalHealthReport(
            uptime_s=int(self._clock_s() - self._started_s),
            unplanned_restarts=int(recorder.read_metric("unplanned_restarts")),
            unplanned_restart_age_s=int(recorder.read_metric("unplanned_restart_age_seconds")),
            unreached=sorted(self._view.peers() - self._view.reachable),
            recent=recent,
            current=recorder.counts_of_last_seconds(),
            has_recovered=recorder.has_recovered(),
            requests_s=round(minute.requests / minute_s, 2),
            latencies=recorder.latencies(),
            cpu_cores=recorder.cpu_cores(60),
            available_cores=int(recorder.read_metric("available_cores")) or None,
            event_loop_lag_ms=round(1000 * recorder.read_metric("event_loop_lag_seconds"), 2),
            is_saturated=bool(recorder.read_metric("saturated")),
            is_saturated_by_queues=bool(recorder.read_metric("saturated_by_queues")),
            memory_bytes=int(recorder.read_metric("memory_own_bytes")) or None,
            keys=keys and max(keys - int(recorder.read_metric("tombstones_held")), 0),
            held_bytes=int(recorder.read_metric("store_bytes")),
            room_bytes=int(recorder.read_metric("store_free_bytes")),
            stalled_s=round(engine.commit_delay_s, 1) if engine.queued_bytes else 0,
            disk_delay_ms=round(1000 * max(engine.commit_delay_s, engine.read_delay_s), 1),
            slow_round_trips_ms=self._slow_round_trips_ms(),
            slow_links=self._transfers.slow_links(),
            hints=self.hints().hints,
            refills=self._stores.rebuild.source_count_left > 0,
            refill_bytes_per_s=int(recorder.read_metric("refill_bytes_per_second")),
            refill_left_s=int(recorder.read_metric("refill_left_seconds")) or None,
            is_empty=not (trees.n_vals() or trees.unloaded_partitions()),
            has_redis_use=recent.redis_data_commands > 0 or self._has_redis_keys(),
            keys_repaired=int(sum(map(recorder.read_metric, repairs))),
            evicted_keys=int(recorder.read_metric("evicted_keys")),
            hidden_writes=sum(hidden.writes for hidden in self.hidden_writes()),
            pacing_rate=round(recorder.read_metric("pacing_rate")),
            serves=self._is_serving(),
            duplicates=self.duplicate_node_ids(),
            strangers=self._gate.nodes_of_other_clusters,
            rivals=self._gate.split_brain_nodes,
            awaited=sorted(self._rollback_check.unconfirmed_voters),
            expired=self._expired.waiting,
            clock_error_s=abs(recorder.read_metric("clock_offset_seconds")),
            is_clock_in_doubt=bool(self._time.why_unsynchronised),
            clocks_ahead_s=self._time.clocks_ahead_s(),
            is_unprotected=bool(recorder.read_metric("unprotected")),
            certificate_left_s=int(recorder.read_metric(expiry))
            if recorder.has_metric(expiry)
            else None,
            certificate_is_refused=recorder.has_metric(refused)
            and bool(recorder.read_metric(refused)),
            regions=self._regions(),
            near_limits=near_limits(self._view),
            siblings_max=self._siblings_max,
            blocked_transactions=dict(Counter(self._blocked_transactions()).most_common(3)),
        )

    def _slow_round_trips_ms(self) -> dict[NodeId, float]:
        slow_ms = {}
        for peer in sorted(self._view.peers() & self._view.reachable):
            # Use the shortest recent round trip, so that a single pause does not count.
            shortest_ms = 1000 * min(self.links.heartbeats.recent_round_trips_s(peer))
            if shortest_ms > NOTABLE_DELAY_MS:
                slow_ms[peer] = round(shortest_ms, 1)
        return slow_ms

    def _has_redis_keys(self) -> bool | None:
        start = type_prefix(REDIS_TYPE)
        end = prefix_range_end(start) or b""
        partitions = map(partition_prefix, range(self._view.ring.partitions))
        ranges = [(prefix + start, prefix + end) for prefix in partitions]
        try:
            return any(self._stores.engine.may_hold(Table.OBJECTS, ranges))
        except StorageError:
            return None

    def duplicate_node_ids(self) -> Mapping[NodeId, str]:
        """The node ids that a second process was seen using, with that process's address."""
        return self.links.instances.duplicate_nodes(self._clock_s())

    def hints(self) -> Hints:
        """The hints that this node keeps, by target."""
        view = self._view
        store = self._stores.hints
        kept = [
            KeptHints(
                target=target,
                hints=held.hints,
                size_bytes=held.size_bytes,
                oldest_age_s=self._oldest_age_s(target),
                reachable=target in view.reachable,
                removed=view.is_removed(target),
                early_delivery=self._early_delivery(target).value,
                stalled_s=round(stalled_s, 1),
                stall_cause=stall_cause and stall_cause.value,
                slow_link=self._transfers.slow_link_to(target),
            )
            for target in sorted(store.counts_by_target())
            for held in [store.totals_for(target)]
            for stalled_s, stall_cause in [self._transfers.stall(target)]
        ]
        return Hints(node=view.me, hints=kept)

    def _oldest_age_s(self, target: NodeId) -> float | None:
        rows = self._stores.hints.rows(target, 0, 1)
        return max(self._wall_ms() - rows[0].hinted_at_ms, 0) / 1000 if rows else None

    def tombstones(self) -> Tombstones:
        """The deleted and expired keys held here, and why they are not collected yet."""
        expired = self._expired.waiting
        return replace(self._tombstones.report(), expired=expired)

    def copy_excerpts(self, key: bytes) -> list[CopyExcerpt]:
        """This node's copy of an encoded key, and its hints for it."""
        decode_key(key)  # a peer may send anything
        own, hints = self._stores.copy_and_hints_of(key)
        states = [(None, own), *hints.items()]
        chunks = self._stores.objects.chunks.chunks_of(key)
        now_ms = self._time.now_ms()
        return [summarize_copy(state, now_ms, target, chunks) for target, state in states if state]
