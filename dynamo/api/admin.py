"""Reports for operators: about the node, about single keys, and about the cluster.

For a cluster report the node asks all other nodes. The report is cached briefly, so ten consoles
cost little more than one. The cache is dropped when a node goes down or returns, or when the
placement changes.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast
from urllib.parse import quote

from msgspec.structs import replace

from dynamo.api.buckets import BucketService
from dynamo.api.contexts import bind_to_key
from dynamo.core.buckets.property_settings import require_client_bucket
from dynamo.core.cluster.preference_list import Slot
from dynamo.core.cluster.routing_table import RoutingTable
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Key, NodeId
from dynamo.core.objects.views import ObjectView
from dynamo.core.reports.divergence import ComparisonCounts, count_compared_partitions
from dynamo.core.reports.dots import RecentActorNames
from dynamo.core.reports.fields import group_as_text
from dynamo.core.reports.gossip import GossipReport
from dynamo.core.reports.key_clocks import KeyClocks, siblings_and_clock_of
from dynamo.core.reports.key_copies import KeyCopies
from dynamo.core.reports.local_copies import Hints, LocalCopyReport, report_local_copy
from dynamo.core.reports.members import (
    KeyLocation,
    Member,
    MemberList,
    PreferenceListNode,
    RingTable,
    ring_table_of,
)
from dynamo.core.reports.name_filter import NameFilter
from dynamo.core.reports.partitions import Partitions
from dynamo.core.reports.tombstones import Tombstones
from dynamo.core.reports.verdict import Health
from dynamo.errors import DynamoError
from dynamo.node.membership.lone_founder import why_cluster_is_unconfirmed
from dynamo.node.node import Node
from dynamo.node.reports.machine import resident_bytes
from dynamo.node.reports.single_flight import SingleFlight
from dynamo.tls.certificates import NodeCertificates

FRESH_S: Final = {
    "health": 1.8,
    "hidden-writes": 1.8,
    "bucket-sizes": 1.8,
    "moves": 2,
    "traffic": 4.5,
    "history": 14,
    "comparison": 58,
    "partitions": 60,
    "each/stats": 1.8,
}
"""How long each report is cached: a little less than the console's polling interval.

Hints and tombstones are not cached, because scripts wait for them to be gone.
"""

COMPARISON_S_MAX: Final = 20.0


def _is_incomplete_comparison(report: object) -> bool:
    """A reachable node may have been slow or still starting, which the cache key does not cover."""
    return isinstance(report, ComparisonCounts) and report.incomplete > 0


class AdminReports:
    """The reports of one node.

    Attributes:
        statistics: the metrics of the node, to which each front end adds its own.
        cluster_reports: by name, the functions that make the reports about the whole cluster.
    """

    def __init__(
        self, node: Node, buckets: BucketService, certificates: NodeCertificates | None
    ) -> None:
        self._certificates = certificates
        self._node = node
        self._actor_names = RecentActorNames(lambda: node.reports.actor_owners())
        self._view = node.view
        self._buckets = buckets
        reports = node.reports
        ask = node.reports.report_requests.collect_reports
        self.statistics = node.statistics
        self.resident_bytes = resident_bytes
        self.gossip = reports.gossip_report
        self.hints = reports.own.hints
        self.tombstones = reports.own.tombstones
        self.wait_for_hints = node.maintenance.handoff.wait_for_delivery
        self.divergence = node.divergence
        self.cluster_reports: dict[str, Callable[[], Awaitable[Any]]] = {
            "health": reports.health,
            "hidden-writes": reports.hidden_writes,
            "bucket-sizes": node.bucket_sizes.collect,
            "moves": reports.moves.get,
            "traffic": reports.traffic,
            "history": reports.history,
            "comparison": self._compare_replicas,
            "partitions": reports.partitions,
            "each/stats": partial(ask, "stats", dict[str, Any]),
            "each/gossip": partial(ask, "gossip", GossipReport),
            "each/hints": partial(ask, "hints", Hints),
            "each/tombstones": partial(ask, "tombstones", Tombstones),
        }
        self._health_without_names = SingleFlight(
            partial(reports.health, names_buckets=False),
            FRESH_S["health"],
            reports.cluster_state_cache_key,
        )
        self._shared_health = SingleFlight(
            reports.shared_health, FRESH_S["health"], reports.cluster_state_cache_key
        )
        for name, fresh_s in FRESH_S.items():
            self.cluster_reports[name] = SingleFlight(
                self.cluster_reports[name],
                fresh_s,
                reports.cluster_state_cache_key,
                _is_incomplete_comparison,
            ).get

    async def cluster_report(self, name: str, names: NameFilter) -> object:
        """One of the `cluster_reports`, with only the names that its reader may see."""
        if name == "health" and not names.sees_all_buckets:
            return await self._health_without_names.get()
        return names.apply(await self.cluster_reports[name]())

    def why_not_ready(self) -> str:
        """Why the node is not ready, or "" if it is.

        While the node is not ready, clients should prefer other nodes, and a rolling restart must
        wait.
        """
        return self.why_not_serving() or self._handicap()

    def why_not_serving(self) -> str:
        """Why the node takes no clients at all, or "" if it does."""
        is_serving = self._node.is_serving and not self._node.is_withdrawn
        return "" if is_serving else "the node is starting or stopping"

    def _handicap(self) -> str:
        if reason := why_cluster_is_unconfirmed(self._view, self._node.config.named_seeds):
            return reason
        if self._node.stores.rebuild.source_count_left:
            return "the node lost its disk and is still being rebuilt from the other replicas"
        if self._view.me in self._view.lagging_nodes_to_avoid():
            return (
                "the node is lagging: its disk is full, or its disk or network is much slower than"
                " its peers'"
            )
        return self._certificates.why_invalid() if self._certificates else ""

    async def health_if_known(self) -> Health | None:
        """The cluster's health; None while this node is not serving or is too busy to report."""
        if self._node.is_serving:
            with suppress(DynamoError):
                shared = await self._shared_health.get()
                return shared or cast("Health", await self.cluster_reports["health"]())
        return None

    def members(self) -> MemberList:
        """All members that this node knows, and whether it considers each up or down."""
        view = self._view
        links = self._node.links
        owned = Counter(view.ring.owners())
        placed = placement.members if (placement := view.ring.placement) else {}
        duplicates = self._node.reports.own.duplicate_node_ids()
        members = [
            Member(
                node=record.node_id,
                state=record.state.name.lower(),
                incarnation=record.incarnation,
                rpc=str(record.rpc),
                http=str(record.http),
                zone=placed.get(record.node_id, record).zone,
                machine=placed[record.node_id].machine if record.node_id in placed else "",
                weight=placed.get(record.node_id, record).weight,
                tokens=owned[record.node_id],
                opinion=self._liveness_of(record.node_id),
                phi=round(links.heartbeats.phi(record.node_id), 2),
                duplicate=duplicates.get(record.node_id),
            )
            for record in view.membership.all_members()
        ]
        return MemberList(
            node=view.me,
            cluster=self._node.cluster.name,
            level=view.level,
            members=members,
            startup_wait=self._node.startup_wait(),
        )

    def _liveness_of(self, node: NodeId) -> str:
        return str(self._node.links.heartbeats.peer_status(node))

    def ring(self) -> RingTable:
        """The owner of each partition, and each node's fraction of the default bucket type."""
        n = self._buckets.properties(DEFAULT_BUCKET_TYPE, b"").n_val
        return ring_table_of(self._view.ring, n)

    def client_routing_table(self) -> RoutingTable:
        """What a client needs to send each request to a primary of its key."""
        placement = self._view.placement
        return RoutingTable(
            node=self._view.me,
            epoch=placement.epoch,
            replicas=placement.replicas,
            moving=len(placement.targets),
            members={
                record.node_id: str(record.http)
                for record in self._view.membership.present_members()
                if record.node_id in placement.members
            },
            group_separators={
                quote(name): quote(separator, safe=":/")
                for name, separator in self._view.properties.group_separators.items()
            },
        )

    async def _compare_replicas(self) -> ComparisonCounts:
        report = await self.divergence.report(keys_max=0, timeout_s=COMPARISON_S_MAX)
        return count_compared_partitions(report, self._node.wall_ms())

    # -- one key; all but `local_copy_report` raise `UnknownBucketType`
    # ---------------------------------

    async def locate_key(self, key: Key) -> KeyLocation:
        """The preference list of a key, and its coordinator."""
        n = self._buckets.properties(key.bucket_type, key.bucket).n_val
        encoded = self._view.generations.encode_key(key)
        preferred = self._view.preference_list(encoded, n)
        term, coordinator = await self._coordinator_of(key)
        return KeyLocation(
            partition=self._view.ring.partition_of(encoded),
            n_val=n,
            primaries=list(map(self._describe_holder, preferred.primaries)),
            stand_ins=list(map(self._describe_holder, preferred.stand_ins)),
            coordinator=coordinator,
            term=term,
            group=group_as_text(encoded),
        )

    async def _coordinator_of(self, key: Key) -> tuple[int, NodeId | None]:
        """The highest Paxos term in which any node coordinates a key, and that node.

        Returns (0, None) if the key's updates need no term, or no node reports one.
        """
        is_consistent = self._buckets.properties(key.bucket_type, key.bucket).consistent
        if not (is_consistent or self._node.modes.conditional_writes_need_term(key)):
            return 0, None
        terms = await self._node.reports.report_requests.collect_reports(
            "term", int, self._view.generations.encode_key(key)
        )
        return max(((term, node) for node, term in terms.items() if term), default=(0, None))

    def _describe_holder(self, node: NodeId) -> PreferenceListNode:
        record = self._view.membership.get(node)
        http = None if record is None else str(record.http)
        return PreferenceListNode(node=node, http=http, opinion=self._liveness_of(node))

    def serving_nodes(self, key: Key) -> tuple[int, Sequence[Slot]]:
        """The partition of a key, its primaries that are up, and the stand-ins for the others."""
        properties = self._buckets.properties(key.bucket_type, key.bucket)
        ring = self._view.ring
        encoded = self._view.generations.encode_key(key)
        up = {node for node in ring.nodes if self._liveness_of(node) == "up"}
        slots = self._view.preference_list(encoded, properties.n_val).sloppy_slots_among(up)
        usable = [slot for slot in slots if properties.sloppy_quorum or not slot.stands_in_for]
        return ring.partition_of(encoded), usable

    async def local_copy_report(self, key: Key) -> LocalCopyReport:
        """This node's own copy of a key, and its hints for it."""
        require_client_bucket(key[:2])
        stores = self._node.stores
        held = report_local_copy(
            *await stores.engine.steps.run(
                stores.copy_and_hints_of, self._view.generations.encode_key(key)
            ),
            self._node.cluster_ms(),
            self._node.reports.actor_owners(),
        )
        hints = [replace(hint, context=bind_to_key(key, hint.context)) for hint in held.hints]
        return replace(held, context=bind_to_key(key, held.context), hints=hints)

    async def key_copies_report(self, key: Key) -> KeyCopies:
        """What each node holds for a key. Unlike a read, this repairs nothing."""
        properties = self._buckets.properties(key.bucket_type, key.bucket)
        copies = await self._node.reports.key_copies_report(
            self._view.generations.encode_key(key), properties
        )
        return replace(
            copies,
            context=bind_to_key(key, copies.context),
            n_val=properties.n_val,
            conflict_policy=properties.conflict_policy,
            datatype=properties.datatype,
            default_ttl_s=properties.default_lifetime.ttl_s,
            is_ordered=key[:2] in self._node.modes.ordered,
        )

    def key_partitions_report(self, key: Key) -> Partitions:
        """The nodes of each partition, with the `n_val` of a key's bucket."""
        n_val = self._buckets.properties(key.bucket_type, key.bucket).n_val
        return self._node.reports.partitions_for_key(self._view.generations.encode_key(key), n_val)

    def named_clock(self, view: ObjectView) -> dict[str, int]:
        """An object's vector clock, with readable names instead of actor ids."""
        clock = view.state.version_vector()
        names = self._actor_names.names_of(clock, self._node.view.gossip_records.hash)
        return names.counters_by_name(clock)

    def key_clocks_report(self, key: Key, read: ObjectView) -> KeyClocks:
        """The dots and the vector clock that a read of a key has seen."""
        conflicts = self._buckets.properties(key.bucket_type, key.bucket).conflicts
        origins = self._node.reports.actor_owners()
        now_ms = read.now_ms or self._node.cluster_ms()
        siblings, hidden, clock = siblings_and_clock_of(read.state, conflicts, origins, now_ms)
        return KeyClocks(
            siblings=siblings,
            hidden=hidden,
            clock=clock,
            context=read.context,
            values=len(read.values) if read.exists else 0,
            reached_primary=not read.is_from_stand_ins,
        )
