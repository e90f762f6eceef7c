"""Makes the reports about the whole cluster from the parts that each node gives."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import DATABASES
from dynamo.core.cluster.levels import ReleaseInfo
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.ring import hash_of
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId, type_prefix
from dynamo.core.rebalancing.report import MoveStatus
from dynamo.core.reports.dots import ActorOwners
from dynamo.core.reports.fields import group_as_text
from dynamo.core.reports.gossip import GossipReport, PeerStatusReport
from dynamo.core.reports.hidden_writes import HiddenWrites, NodeHiddenWrites, add_up_hidden_writes
from dynamo.core.reports.history import History, NodeIntervalStats, history_of
from dynamo.core.reports.key_copies import CopyExcerpt, KeyCopies, compare_copies
from dynamo.core.reports.keyspace import KeyCount, KeySample, extrapolate_count
from dynamo.core.reports.name_filter import NameFilter
from dynamo.core.reports.node_health import (
    ClusterHealthInput,
    LocalHealthReport,
    MoveSummary,
    NodeHealth,
)
from dynamo.core.reports.partitions import (
    Partitions,
    buckets_in_use,
    fewest_replicas_by_n_val,
    invalid_quorums_in_use,
    node_state_of,
    partitions_per_replica_set,
    partitions_report_of,
    quorums_in_use,
)
from dynamo.core.reports.traffic import NodeTraffic, Traffic, traffic_of
from dynamo.core.reports.verdict import Health, judge_health
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Job, Part
from dynamo.node.reports.journal import EventJournal
from dynamo.node.reports.keyspace import KeySampler
from dynamo.node.reports.local_reports import LocalReports
from dynamo.node.reports.report_requests import ANSWER_S_MAX, ReportCollector
from dynamo.node.reports.shared_health import SharedHealth
from dynamo.node.reports.single_flight import SingleFlight
from dynamo.node.reports.traffic_log import TrafficLog

MOVES_FRESH_S: Final = 1.8

KEYSPACE_S_MAX: Final = 0.25
"""The timeout for key counts. It is short, since some Redis clients send INFO on each connect."""


class ClusterReports(Part):
    """The reports about the whole cluster.

    Attributes:
        own: the reports about this node alone.
        report_requests: requests reports from all members.
        recorder: the recent history of this node's metrics.
        moves: the progress of the current rebalancing (partitions moving between nodes).
        journal: the cluster events that this node has seen since its start.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        report_requests: ReportCollector,
        sampler: KeySampler,
        own: LocalReports,
        traffic: TrafficLog,
        *,
        programs: Callable[[], Mapping[NodeId, ReleaseInfo | None]],
        move_status: Callable[[], Awaitable[MoveStatus]],
    ) -> None:
        heartbeats = own.links.heartbeats
        recorder = own.recorder
        self.own = own
        self.recorder = recorder
        self.moves = SingleFlight(move_status, MOVES_FRESH_S, self.cluster_state_cache_key)
        self._view = view
        self._heartbeats = heartbeats
        self._wall_ms = ctx.wall_ms
        self._cluster_name = ctx.cluster.name
        self._programs = programs
        self.journal = EventJournal(view, heartbeats, ctx.wall_ms)
        own.links.gossip.on_learned.append(self.journal.on_gossip)
        self.report_requests = report_requests
        self._shared = SharedHealth(
            ctx, view, report_requests, self.health, self.cluster_state_cache_key
        )
        self.report_requests.offers |= {
            "vitals": lambda _: own.health_report(),
            "gossip": lambda _: self.gossip_report(),
            "hints": lambda _: own.hints(),
            "tombstones": lambda _: own.tombstones(),
            "history": lambda _: recorder.interval_statistics(),
            "traffic": lambda _: traffic.report(),
            "hidden-writes": lambda _: own.hidden_writes(),
            "copies": own.copy_excerpts,
            "keyspace": lambda _: sampler.samples(),
        }

    def handlers(self) -> Handlers:
        return self.report_requests.handlers()

    def jobs(self) -> Mapping[str, Job]:
        return self.recorder.jobs()

    def cluster_state_cache_key(self) -> object:
        """A cache key that changes with the members, their reachability and the placement."""
        view = self._view
        return view.peers(), frozenset(view.reachable), view.ring.epoch, self._n_val()

    def _n_val(self) -> int:
        properties = self._view.properties.properties_of(Bucket(DEFAULT_BUCKET_TYPE, b""))
        return properties.n_val if properties else 1

    def _count(self) -> ReplicaCount | None:
        return self._view.replica_count_overrides.override_for(
            type_prefix(DEFAULT_BUCKET_TYPE), self._n_val()
        )

    async def health(self, *, names_buckets: bool = True) -> Health:
        """The cluster's overall health, and the state of each node.

        Without `names_buckets`, the report names only the built-in bucket types.
        """
        local_health, moving = await asyncio.gather(
            self.report_requests.collect_reports("vitals", LocalHealthReport),
            self._current_rebalance(),
        )
        view = self._view
        counts = fewest_replicas_by_n_val(view.ring, view.n_vals, view.replica_count_overrides)
        programs = self._programs()
        buckets = buckets_in_use(view.properties, local_health.values())
        if not names_buckets:
            names = NameFilter(self._is_built_in_type, lambda _: False)
            buckets = {names.visible_name(bucket): buckets[bucket] for bucket in sorted(buckets)}
            local_health = {
                node: report and names.vitals(report) for node, report in local_health.items()
            }
        situation = ClusterHealthInput(
            me=view.me,
            nodes=self._node_healths(local_health, programs),
            n_val=self._n_val(),
            replica_sets={
                n: partitions_per_replica_set(view.ring, n, count) for n, count in counts.items()
            },
            quorums=quorums_in_use(buckets),
            invalid_quorums=invalid_quorums_in_use(buckets),
            moving=moving,
            quorum_machines_max=view.ring.units.machines_max,
        )
        placement = view.ring.placement
        return Health(
            node=view.me,
            cluster=self._cluster_name,
            at_ms=self._wall_ms(),
            epoch=view.ring.epoch,
            level=view.level,
            can_upgrade=all(
                release is not None and release.can > view.level for release in programs.values()
            ),
            quorum_unit="node" if placement is None else placement.quorum_unit.name.lower(),
            verdict=judge_health(situation),
            nodes=situation.nodes,
            moving=moving,
        )

    def _is_built_in_type(self, bucket: Bucket) -> bool:
        return not bucket.bucket and self._view.properties.is_built_in_type(bucket.bucket_type)

    async def shared_health(self) -> Health | None:
        """A large cluster's recent health without the nodes' own reports; None if unavailable."""
        health = await self._shared.fetch()
        if health is None:
            return None
        return replace(health, nodes=self._node_healths({}, self._programs()))

    def _node_healths(
        self,
        local_health: Mapping[NodeId, LocalHealthReport | None],
        programs: Mapping[NodeId, ReleaseInfo | None],
    ) -> list[NodeHealth]:
        ring = self._view.ring
        sets = partitions_per_replica_set(ring, self._n_val(), self._count())
        duplicates = {
            n: at
            for node_local_health in local_health.values()
            if node_local_health
            for n, at in node_local_health.duplicates.items()
        }
        return [
            NodeHealth(
                node=node,
                state=node_state_of(ring, node),
                opinion=str(self._heartbeats.peer_status(node)),
                is_lagging=node in self._view.lagging,
                zone=record.zone if member is None else member.zone,
                machine="" if member is None else member.machine,
                http=str(record.http),
                partitions=sum(count for nodes, count in sets.items() if node in nodes),
                away_since_ms=self.journal.away_since_ms.get(node),
                answer_ms=self.report_requests.best_response_time_ms(node),
                duplicate=duplicates.get(node),
                version=program.version if (program := programs.get(node)) else None,
                vitals=local_health.get(node),
            )
            for record in self._view.membership.present_members()
            for node in [record.node_id]
            for member in [ring.placement.members.get(node) if ring.placement else None]
        ]

    async def _current_rebalance(self) -> MoveSummary:
        ring = self._view.ring
        nodes = (self._view.me, *self._view.peers())
        placement = ring.placement
        if placement is None:
            return MoveSummary()
        if not placement.targets and {node_state_of(ring, n) for n in nodes} <= {
            "member",
            "gateway",
        }:
            return MoveSummary()
        # Do not let a slow node delay the health report, which names it as slow anyway.
        with suppress(TimeoutError, DynamoError):
            async with asyncio.timeout(ANSWER_S_MAX):
                status = await self.moves.get()
            return MoveSummary(
                partitions=len(status.moves),
                waits={wait.node: wait.reason for wait in status.waits},
                lacks_majority=status.majority.reached < status.majority.needed,
                needs_removal=status.needs_removal,
                left_s=status.left_s,
            )
        return MoveSummary(partitions=len(placement.targets))

    async def partitions(self) -> Partitions:
        """The nodes of each partition."""
        return partitions_report_of(
            self._view.ring, self._n_val(), self._count(), self._view.reachable
        )

    def partitions_for_key(self, key: bytes, n_val: int) -> Partitions:
        """The nodes of each partition in the bucket of an encoded key."""
        count = self._view.replica_count_overrides.override_for(key, n_val)
        return partitions_report_of(self._view.ring, n_val, count, self._view.reachable)

    async def history(self) -> History:
        """The cluster's request rates, latencies and events of the last half hour."""
        now_ms = self._wall_ms()
        steps = await self.report_requests.collect_reports("history", list[NodeIntervalStats])
        return history_of(steps, self.journal.events, now_ms)

    async def traffic(self) -> Traffic:
        """The busiest keys, buckets and clients, and slow and failed requests."""
        now_ms = self._wall_ms()
        reports = await self.report_requests.collect_reports("traffic", NodeTraffic)
        traffic = traffic_of(reports, now_ms, len(self._view.ring.nodes))
        return replace(traffic, has_groups=bool(self._view.properties.group_separators))

    async def hidden_writes(self) -> HiddenWrites:
        """The concurrent writes that buckets without siblings have hidden."""
        now_ms = self._wall_ms()
        reports = await self.report_requests.collect_reports(
            "hidden-writes", list[NodeHiddenWrites]
        )
        return add_up_hidden_writes(reports, now_ms)

    async def redis_key_counts(self) -> dict[Bucket, KeyCount | None]:
        """The keys of each Redis database; None if no node has counted any part of it."""
        reports = await self.report_requests.collect_reports(
            "keyspace", list[KeySample], timeout_s=KEYSPACE_S_MAX
        )
        whole = [
            samples for samples in reports.values() if samples and len(samples) == len(DATABASES)
        ]
        return {
            database: extrapolate_count(
                [samples[at] for samples in whole], self._view.ring.partitions
            )
            for at, database in enumerate(DATABASES)
        }

    async def key_copies_report(self, key: bytes, properties: Properties) -> KeyCopies:
        """All copies of an encoded key. Unlike a read, this repairs nothing."""
        copies = compare_copies(
            await self.report_requests.collect_reports("copies", list[CopyExcerpt], key),
            self._view.route(key, properties.n_val, sloppy=properties.read_quorum().sloppy),
            properties.conflicts,
            self.actor_owners(),
            key_hash=hash_of(key),
            partition=self._view.ring.partition_of(key),
        )
        return replace(copies, group=group_as_text(key))

    def actor_owners(self) -> ActorOwners:
        """The cluster's members and regions, for mapping a clock's actor ids to their names."""
        members = [record.node_id for record in self._view.membership.all_members()]
        return ActorOwners(self._cluster_name, members, self._view.regions.region_config)

    def gossip_report(self) -> GossipReport:
        """Each member's status as this node sees it, and the latest changes learned by gossip."""
        view = self._view
        peer_status = self._heartbeats.peer_status
        journal = self.journal
        since_ms = journal.opinion_since_ms
        return GossipReport(
            node=view.me,
            now_ms=self._wall_ms(),
            digest=view.gossip_records.hash.hex(),
            members=[
                PeerStatusReport(
                    node=node, opinion=str(peer_status(node)), since_ms=since_ms.get(node)
                )
                for node in sorted({view.me, *view.peers()})
            ],
            changes=list(journal.changes),
        )
