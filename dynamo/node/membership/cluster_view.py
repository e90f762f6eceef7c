"""The cluster as this node sees it: gossip records, members, ring, and the reachable nodes.

Gossip records (records of cluster metadata) arrive by gossip and converge on all nodes. One of them
is the placement, from which the ring is derived once the placement is on disk (`peers/epochs.py`).
Reachability is local to this node, and is updated by `heartbeats.py`. Every component of the node
uses this view to find the replicas of a key.
"""

import hashlib
import logging
from collections.abc import Callable, Iterable, Set

from dynamo.core.buckets.bucket_changes import is_reset, merge_bucket_change_gossip_records
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.gossip_record_budget import GossipRecordBudget
from dynamo.core.cluster.gossip_records import (
    GENERATION,
    LEVEL,
    MEMBER,
    PLACEMENT,
    PROPERTIES,
    REGIONS,
    TYPE,
    USER,
    GossipRecord,
    GossipRecordRegistry,
)
from dynamo.core.cluster.levels import LEVEL_MIN, decode_level
from dynamo.core.cluster.membership import (
    MemberRecord,
    Membership,
    MemberState,
    decode_member,
    member_gossip_record_name,
)
from dynamo.core.cluster.placement import NAME, Placement, decode_placement
from dynamo.core.cluster.preference_list import PreferenceList, Route
from dynamo.core.cluster.replica_counts import NVals, ReplicaCountOverrides
from dynamo.core.cluster.ring import Ring, ring_of
from dynamo.core.cluster.token_ring import placement_of_tokens
from dynamo.core.ids import Bucket, NodeId, decode_key
from dynamo.core.objects.generations import GenerationRegistry
from dynamo.core.quorums.quorum import N_MAX
from dynamo.core.regions.gossip_records import RegionGossipRecords, join_region_gossip_records
from dynamo.core.regions.region_config import NAME as REGION_CONFIG
from dynamo.core.users.records import join_users
from dynamo.core.users.registry import UserRegistry
from dynamo.errors import CodecError, NotReady

log = logging.getLogger(__name__)

GOSSIP_RECORDS_MAX = 12_288
"""An upper bound on the number of current members. As `peers_max`, it selects all peers."""


class ClusterView:
    """The cluster as one node sees it.

    Attributes:
        me: this node.
        gossip_records: all gossip records (the records of cluster metadata), including this node's
            own.
        membership: the records about members.
        properties: the records about bucket types and bucket properties.
        users: the records about user accounts.
        regions: the records about other regions, and about the buckets shared with them.
        generations: the records about bucket flushes (FLUSHDB).
        level: the cluster's feature level. It limits the features that this node uses, but not what
            it accepts from others (`core/cluster/levels.py`).
        ring: the placement of partitions, as it is on disk.
        reachable: the nodes that can be reached, including this one.
        lagging: the nodes whose disk or network does not keep up (`lag_monitor.py`).
        is_slow: this node lags, and is not merely on probation.
        peer_epoch: the highest placement epoch that a peer is known to have reached.
        on_change: called after a new record was learnt, with the merged record.
        on_return: called after a node became reachable.
        on_placement: called after the ring has changed.
        on_n_val_change: called after a record that may have changed the `n_val` of a bucket.
    """

    def __init__(self, me: NodeId, partitions: int, properties: PropertyRegistry) -> None:
        self.me = me
        self.gossip_records = GossipRecordRegistry(
            joins={
                PROPERTIES: merge_bucket_change_gossip_records,
                USER: join_users,
                REGIONS: join_region_gossip_records,
            }
        )
        self.membership = Membership()
        self.properties = properties
        self.users = UserRegistry(may_compact=lambda: self.peers() <= self.reachable)
        self.regions = RegionGossipRecords()
        self.generations = GenerationRegistry(self.regions, properties.group_separators)
        self.level = LEVEL_MIN
        self.ring = Ring(partitions)
        self.reachable: set[NodeId] = {me}
        self.lagging: set[NodeId] = set()
        self.is_slow = False
        self.peer_epoch = 0
        self.on_change: list[Callable[[GossipRecord], None]] = []
        self.on_return: list[Callable[[], None]] = []
        self.on_placement: list[Callable[[], None]] = []
        self.on_n_val_change: list[Callable[[], None]] = []
        self._budget = GossipRecordBudget()
        self._members_hash = b""
        self._peers: frozenset[NodeId] | None = None
        self._n_vals: NVals | None = None
        self._overrides: ReplicaCountOverrides | None = None
        self._detours: dict[tuple[int, bool], Route] = {}
        self._detours_valid_for: tuple[Ring, set[NodeId], set[NodeId]] | None = None

    def load_bucket_history(self, stored: Iterable[GossipRecord]) -> list[GossipRecord]:
        """Load the stored flushes and property resets into an empty view, and return the rest.

        An old cluster has very many of them, so they bypass `merge_gossip_record` and its
        callbacks.
        """
        flushes = []
        resets = []
        others = []
        for gossip_record in stored:
            kind = gossip_record.name[:1]
            try:
                if kind == GENERATION:
                    self.generations.load(gossip_record)
                    flushes.append(gossip_record)
                elif kind == PROPERTIES and is_reset(gossip_record.version, gossip_record.body):
                    self.properties.remembered[gossip_record.name] = gossip_record
                    resets.append(gossip_record)
                else:
                    others.append(gossip_record)
            except CodecError:  # `merge_gossip_record` reports it
                others.append(gossip_record)
        for kind, gossip_records in (GENERATION, flushes), (PROPERTIES, resets):
            self._budget.add(kind, len(gossip_records), self.gossip_records.add_new(gossip_records))
        return others

    def merge_gossip_record(self, gossip_record: GossipRecord, *, is_stored: bool = False) -> bool:
        """Merge a gossip record into the known ones. Returns whether it was new.

        No limit applies to a record that `is_stored` on this node's own disk.

        Raises:
            CodecError: the record does not decode.
            Overloaded: it exceeds the memory bound for its kind.
        """
        gossip_record = self.gossip_records.join_with_known(gossip_record)
        if gossip_record == self.gossip_records.get(gossip_record.name):
            return False
        kind = gossip_record.name[:1]
        growth = (
            int(self.gossip_records.get(gossip_record.name) is None),
            self.gossip_records.growth_bytes(gossip_record),
        )
        if not is_stored:
            self._budget.check(kind, *growth)
        gossip_record = self._apply_gossip_record(gossip_record)
        self._budget.add(kind, *growth)
        for changed in self.on_change:
            try:
                changed(gossip_record)
            except (
                Exception
            ):  # the gossip record is learnt already, and the other callbacks need it too
                log.exception(
                    "gossiped record callback failed", extra={"fact": repr(gossip_record.name)}
                )
        return True

    def _apply_gossip_record(self, gossip_record: GossipRecord) -> GossipRecord:
        """Validate and apply a merged gossip record. Returns the record that is now in force."""
        kind = gossip_record.name[:1]
        if kind == MEMBER:
            record = decode_member(gossip_record)
            if any(token >= self.ring.partitions for token in record.tokens):
                raise CodecError(f"{record.node_id} claims a partition that does not exist")
            self.gossip_records.replace(gossip_record)
            self._apply_member(record)
        elif kind == PLACEMENT:
            self._check_placement(decode_placement(gossip_record))
            self.gossip_records.replace(gossip_record)
        elif kind in (PROPERTIES, TYPE):
            news = self.properties.decode(gossip_record)
            self.gossip_records.replace(gossip_record)
            if self.properties.apply(news):
                self._n_vals = self._overrides = None
                for changed in self.on_n_val_change:
                    changed()
        elif kind == USER:
            self.users.apply(gossip_record)
            self.gossip_records.replace(gossip_record)
        elif kind == REGIONS:
            self.regions.apply(gossip_record)
            self.gossip_records.replace(gossip_record)
            self._members_hash = b""
            if gossip_record.name == REGION_CONFIG:
                for restart in self.generations.generation_reset_gossip_records():
                    self.merge_gossip_record(restart)
        elif kind == GENERATION:
            self.gossip_records.replace(gossip_record := self.generations.apply(gossip_record))
        elif kind == LEVEL:
            self.level = self.properties.level = max(decode_level(gossip_record), LEVEL_MIN)
            self.gossip_records.replace(gossip_record)
        else:
            # Gossip records of unknown kinds come from newer releases. Pass them on, for rolling
            # upgrades.
            self.gossip_records.replace(gossip_record)
        return gossip_record

    def _check_placement(self, placement: Placement) -> None:
        if len(placement.replicas) != self.ring.partitions:
            raise CodecError("placement has a different number of partitions than this cluster")
        if self.ring.placement is not None and self.ring.placement.is_of_other_cluster(placement):
            raise CodecError("placement belongs to a different cluster with the same name")

    def _apply_member(self, record: MemberRecord) -> None:
        before = self.membership.get(record.node_id)
        self.membership.apply(record)
        self._members_hash = b""
        self._peers = None
        if record.state is MemberState.REMOVED:
            self.reachable.discard(record.node_id)
        if record.tokens or (before is not None and before.tokens):
            self._follow_tokens()
        log.info(
            "member record changed",
            extra={
                "member": record.node_id,
                "state": record.state.name.lower(),
                "incarnation": record.incarnation,
            },
        )

    def _follow_tokens(self) -> None:
        """Derive the placement from the ring tokens in the member records of an old release.

        This applies only until the nodes have voted on a placement.
        """
        now = self.ring.placement
        if now is not None and not now.born_ms and not now.is_from_token_ring:
            return
        old = placement_of_tokens(self.membership.all_members(), self.ring.partitions)
        if old is None or (now is not None and old.to_gossip_record() == now.to_gossip_record()):
            return
        if (
            now is None
            or now.is_from_token_ring
            or (
                old.to_gossip_record() > now.to_gossip_record() and not now.is_of_other_cluster(old)
            )
        ):
            self._apply(old)

    @property
    def known_epoch(self) -> int:
        """The epoch of the newest gossiped placement, which may not be on disk and in use yet."""
        gossip_record = self.gossip_records.get(NAME)
        return 0 if gossip_record is None else decode_placement(gossip_record).epoch

    def adopt_stored_placement(self, placement: Placement) -> None:
        """Use a placement that is on disk now, if it is newer than the one in use."""
        now = self.ring.placement
        if now is None or (
            not placement.is_from_token_ring
            and placement.to_gossip_record() > now.to_gossip_record()
        ):
            self._apply(placement)
            log.info(
                "placement changed",
                extra={"epoch": placement.epoch, "moving": len(placement.targets)},
            )

    def _apply(self, placement: Placement) -> None:
        self.ring = ring_of(placement)
        self._overrides = None
        for changed in self.on_placement:
            changed()
        for node in sorted(placement.departed_members):
            record = self.membership.get(node)
            if record is not None and record.state is not MemberState.REMOVED:
                self.publish_member_record(record.as_removed())

    @property
    def placement(self) -> Placement:
        """The placement in use.

        Raises:
            NotReady: there is no placement yet.
        """
        if self.ring.placement is None:
            raise NotReady("the cluster has not been created yet")
        return self.ring.placement

    @property
    def n_vals(self) -> NVals:
        """The replication factor (`n_val`) configured in each bucket's properties."""
        if self._n_vals is None:
            self._n_vals = self.properties.n_vals()
        return self._n_vals

    @property
    def replica_count_overrides(self) -> ReplicaCountOverrides:
        """The buckets whose replica count in the placement differs from their `n_val`."""
        if self._overrides is None:
            placement = self.ring.placement
            if placement is None or not placement.counts:
                self._overrides = ReplicaCountOverrides({}, NVals({}, {}), is_moving=False)
            else:
                is_moving = bool(placement.resizing)
                self._overrides = ReplicaCountOverrides(
                    placement.counts, self.n_vals, is_moving=is_moving
                )
        return self._overrides

    def mark_reachable(self, node: NodeId) -> None:
        """Mark a member as reachable, and call `on_return` if it was not before."""
        if node not in self.reachable:
            self.reachable.add(node)
            for returned in self.on_return:
                returned()

    def publish_member_record(self, record: MemberRecord) -> None:
        """Apply a member record that this node has created. Gossip then spreads it."""
        self.merge_gossip_record(record.to_gossip_record())

    @property
    def my_record(self) -> MemberRecord | None:
        """This node's own record."""
        return self.membership.get(self.me)

    @property
    def members_hash(self) -> bytes:
        """A 16-byte hash of all member records, and of the region config if there is one.

        It is equal on nodes that agree on which nodes and regions may hold copies of a key.
        """
        if not self._members_hash:
            known = hashlib.blake2b(
                self.gossip_records.fingerprint(REGION_CONFIG) or b"", digest_size=16
            )
            for record in self.membership.all_members():
                name = member_gossip_record_name(record.node_id)
                known.update(name + (self.gossip_records.fingerprint(name) or b""))
            self._members_hash = known.digest()
        return self._members_hash

    def is_removed(self, node: NodeId) -> bool:
        """Whether an operator removed a node from the cluster."""
        return node in self.membership.removed

    def removed_members(self) -> frozenset[NodeId]:
        """The members of the placement that have left or were removed."""
        placement = self.placement
        return placement.departed_members.union(filter(self.is_removed, placement.members))

    def peers(self) -> frozenset[NodeId]:
        """All other nodes that are not removed."""
        if self._peers is None:
            present = {record.node_id for record in self.membership.present_members()}
            self._peers = frozenset(present - {self.me})
        return self._peers

    def co_replicas(self) -> set[NodeId]:
        """The nodes that may hold keys in common with this one."""
        return {
            node
            for node in self.ring.common_partitions(self.me, N_MAX)
            if not self.is_removed(node)
        }

    def preference_list(self, key: bytes, n: int) -> PreferenceList:
        """The preference list of an encoded key, regardless of which nodes can be reached."""
        ring = self.ring
        return ring.preference_list(
            ring.partition_of(key), n, self.replica_count_overrides.override_for(key, n)
        )

    def primaries(self, key: bytes) -> tuple[NodeId, ...]:
        """The primaries of an encoded key; empty while its bucket type is unknown to this node."""
        preference = self._preference_list_of(key)
        return () if preference is None else preference.primaries

    def successors_of(self, node: NodeId, key: bytes) -> tuple[NodeId, ...]:
        """The new replicas of an encoded key that is moving away from `node`; otherwise empty."""
        preference = self._preference_list_of(key)
        if preference is None or node in preference.replica_sets[-1]:
            return ()
        return preference.joining_replicas

    def _preference_list_of(self, key: bytes) -> PreferenceList | None:
        bucket_type, bucket, _ = decode_key(key)
        properties = self.properties.properties_of(Bucket(bucket_type, bucket))
        return None if properties is None else self.preference_list(key, properties.n_val)

    def reachable_storage_nodes(self) -> set[NodeId]:
        """The reachable nodes that hold partitions. This excludes gateways."""
        return self.reachable.intersection(self.ring.nodes)

    def lagging_nodes_to_avoid(self) -> set[NodeId]:
        """The lagging (unusually slow) nodes that clients should avoid.

        If most of the reachable storage nodes are lagging, those on probation are needed. Only a
        node itself knows whether it is still slow, so in that case the result does not include any
        peer.
        """
        if not self.lagging:
            return set()
        storing = self.reachable_storage_nodes()
        if self.ring.units.share_of(self.lagging, storing) <= 1 / 2:
            return self.lagging
        return {self.me} if self.is_slow else set()

    def sort_lagging_last(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """The nodes in the given order, except that lagging nodes come last."""
        return sorted(nodes, key=self.lagging.__contains__)

    def is_route_current(self, route: Route) -> bool:
        """Whether a route chosen earlier is still usable: same epoch, all primaries reachable.

        Also False if the route omitted or reordered any primary.
        """
        preference = route.preference
        is_whole = route.slots is preference.slots and route.epoch == self.ring.epoch
        return is_whole and self.reachable.issuperset(preference.primaries)

    def route(self, key: bytes, n: int, *, sloppy: bool) -> Route:
        """The nodes to ask for an encoded key now, in order of preference.

        These are the reachable primaries, and with `sloppy` a stand-in for each unreachable one.
        Lagging (slow) nodes come last, so they coordinate only if no other primary can.
        """
        ring = self.ring
        overrides = self._overrides or self.replica_count_overrides
        partition = ring.partition_of(key)
        count = overrides.override_for(key, n) if overrides.table else None
        whole = ring.routes.get((partition, n, count)) or ring.add_route(partition, n, count)
        preference = whole.preference
        primaries = preference.primaries
        if self.reachable.issuperset(primaries) and self.lagging.isdisjoint(primaries):
            return whole
        if self._detours_valid_for != (ring, self.reachable, self.lagging):
            self._detours_valid_for = ring, set(self.reachable), set(self.lagging)
            self._detours.clear()
        # The ring keeps its preference lists, so their ids are stable and bound the cache's size.
        route = self._detours.get((id(preference), sloppy))
        if route is None:
            route = self._detours[id(preference), sloppy] = self._detour(preference, sloppy=sloppy)
        return route

    def _detour(self, preference: PreferenceList, *, sloppy: bool) -> Route:
        """The route for a preference list with a primary that is unreachable or lagging."""
        slots = preference.sloppy_slots_among(self.reachable)
        if not sloppy:
            slots = tuple([slot for slot in slots if slot.stands_in_for is None])
        if not self.lagging.isdisjoint(preference.primaries):
            slots = tuple(sorted(slots, key=lambda slot: slot.node in self.lagging))
        return Route(slots, preference, self.ring.epoch)

    def sloppy_route_without(self, route: Route, nodes: Set[NodeId]) -> Route:
        """The sloppy route of the same key if `nodes` were unreachable."""
        slots = route.preference.sloppy_slots_among(self.reachable - nodes)
        return Route(slots, route.preference, route.epoch)
