"""The guarantee table of docs/reference/promises.md, checked for every request of every workload.

unavailable  A request succeeds wherever the table says so, during a fault as well as after it.
minority     A request that needs a majority fails on a side of a partition that lacks one.

The table describes a cluster whose nodes have detected a fault. It therefore promises nothing for
`DETECTION_S` after a fault begins or ends, which is the subject of the profile `onset`. The other
exemptions are the methods that `_exemption` calls, and a run counts how often each has applied.
"""

import enum
import math
from dataclasses import dataclass, field
from itertools import combinations

from dynamo.core.buckets.property_settings import slots_bucket
from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.core.ids import Key, encode_key

DETECTION_S = 5.0
REQUEST_ROUND_TRIPS = 6
TRANSACTION_ROUND_TRIPS = 12
RELEASE_ROUND_TRIPS = 4
"""Upper bounds on the sequential round trips between nodes that a request needs, and that a
transaction needs to release its locks after it has committed."""

PROGRAM_ROUND_TRIPS = 2 * TRANSACTION_ROUND_TRIPS
"""A move or script reads its keys first, tries operations on large ones, and may lock twice."""

LOCK_RELEASE_S = 1.0
"""How long a transaction may still hold locks after its response, apart from round trips."""


class Needs(enum.Enum):
    """What a request needs on its side of a fault, according to its row in the table."""

    MAJORITY = "a majority of each key's primaries"
    ONE_NODE = "only the receiving node"
    ANY_NODES = "a quorum of any nodes"
    ALL_BUT_ONE = "all nodes, or all but one if a quorum can spare it"
    ALL_NODES = "all nodes"
    ALL_REGIONS = "all nodes of all regions, and the links between them"


@dataclass(eq=False, slots=True, kw_only=True)
class Request:
    """One request of a workload.

    Attributes:
        what: a description that is the same for similar requests.
        timeout_s: how long the node may work on it.
        round_trips: how many sequential round trips between nodes it may need without rivals.
        needs_space: whether it may fail while a workload fills the disks.
        replica_sets: the primaries of its keys. A key that is moving has several sets.
        record_sets: the replicas of a transaction's record, if they are not those of a key.
        outsiders: the nodes that own no ring partition yet, and so are not healthy stand-ins.
        spare: how many replicas the quorum of its bucket's `n_val` can do without.
        failure: why it was not served; empty if it was.
    """

    what: str
    node: str
    keys: frozenset[Key]
    needs: Needs
    is_transaction: bool
    timeout_s: float
    round_trips: int
    needs_space: bool = True
    began_s: float = 0.0
    ended_s: float = math.inf
    replica_sets: set[frozenset[str]] = field(default_factory=set)
    record_sets: set[frozenset[str]] = field(default_factory=set)
    outsiders: set[str] = field(default_factory=set)
    spare: float = math.inf
    is_moving: bool = False
    failure: str = ""


class GuaranteeTable:
    """Decides what a request is due from the faults alone, not from the nodes' own views."""

    def __init__(self, site):
        self._site = site
        self._transactions = []
        self._abandoned_s = {}  # by key: when a failed transaction may have left a lock on it

    def begin(self, request):
        request.began_s = self._site.now_s()
        self._locate(request)
        if request.is_transaction:
            self._transactions.append(request)

    def end(self, request, failure):
        site = self._site
        request.ended_s = site.now_s()
        request.failure = failure
        self._locate(request)
        faults = site.faults_between(request.began_s - DETECTION_S, request.ended_s)
        if request.needs is not Needs.ALL_REGIONS:
            world = site.world_of(request.node)
            faults = [fault for fault in faults if fault.affects(world)]
        if exemption := self._exemption(request, faults):
            site.seen[f"not guaranteed: {exemption}"] += 1
        else:
            site.seen["guaranteed during a fault" if faults else "guaranteed without a fault"] += 1
            if failure:
                self._report("unavailable", request, faults)
        if not failure and self._is_in_minority(request, faults):
            self._report("minority", request, faults)
        for key in request.keys:
            if failure and request.is_transaction:
                self._abandoned_s[key] = request.ended_s
            elif not failure and self._abandoned_s.get(key, math.inf) < request.began_s:
                del self._abandoned_s[key]

    def _locate(self, request):
        world = self._site.world_of(request.node)
        node = world.machines[request.node].node
        if node is None or not node.is_serving:
            return
        placement = node.view.placement
        request.outsiders |= set(world.names) - set(placement.replica_nodes)
        for key in request.keys:
            n = node.view.properties.properties_of(key[:2]).n_val
            preference = node.view.preference_list(node.view.generations.encode_key(key), n)
            request.replica_sets.update(map(frozenset, preference.replica_sets))
            if len(preference.primaries) == n:  # a higher `n_val` applies before its move begins
                request.replica_sets.add(frozenset(preference.primaries))
            if request.is_transaction and node.view.level < LOCKED_WRITES_LEVEL:
                # The previous release keeps the record under the bucket type `redis`.
                record_n = node.view.properties.properties_of(slots_bucket(0)).n_val
                record = node.view.preference_list(encode_key(key), record_n)
                request.record_sets.add(frozenset(record.primaries))
            request.spare = min(request.spare, (n - 1) // 2)
            request.is_moving |= len(preference.replica_sets) > 1

    def _exemption(self, request, faults):
        """Why the table does not promise that a request succeeds; None if it does."""
        if not all(self._is_detected(fault, request) for fault in faults):
            return "a fault is not yet detected"
        if request.node in self._site.leaving or not request.replica_sets:
            return "the node is joining or leaving"
        if request.needs_space and request.began_s <= self._site.full_until_s:
            return "the disks may be full"
        if request.needs is Needs.ALL_REGIONS and (faults or self._may_be_paused()):
            return "a region may be missing"
        if not self._has_quorum(request, faults):
            return "no quorum"
        if self._may_be_blocked(request, faults):
            return "a key may be locked by a transaction that is cut off"
        if self._round_trips(request) * self._site.round_trip_s > request.timeout_s:
            return "the round trips exceed the timeout"
        return None

    def _may_be_paused(self):
        """Whether an operator may have paused replication, or be raising the feature level."""
        return not self._site.plan.names.isdisjoint({"pause-replication", "upgrade"})

    def _is_detected(self, fault, request):
        is_within = fault.began_s + DETECTION_S <= request.began_s
        return fault.is_steady and is_within and request.ended_s < fault.ended_s

    def _are_connected(self, nodes, faults):
        """Whether all of these nodes are healthy, and have fast connections to each other."""
        return all(
            fault.unhealthy.isdisjoint(nodes) and fault.links.isdisjoint(_links_among(nodes))
            for fault in faults
        )

    def _has_quorum(self, request, faults):
        site = self._site
        names = site.world_of(request.node).names
        staying = set(names) - site.leaving - request.outsiders
        for replicas in request.replica_sets | request.record_sets:
            candidates = replicas if request.needs is Needs.MAJORITY else staying
            size = max(len(replicas) // 2 + 1, len(replicas) - request.spare)
            if request.needs is Needs.ALL_BUT_ONE:
                candidates = names
                size = len(candidates) - min(len(replicas) - size, 1)
            elif request.needs in (Needs.ALL_NODES, Needs.ALL_REGIONS):
                candidates = names
                size = len(candidates)
            elif request.needs is Needs.ONE_NODE:
                candidates = staying & {request.node}
                size = 1
            machine_count = min(size, len(set(map(site.machine_of, staying))))
            if not any(
                self._are_connected({request.node, *quorum}, faults)
                and len(set(map(site.machine_of, quorum))) >= machine_count
                for quorum in combinations(sorted(candidates), size)
            ):
                return False
        return True

    def _may_be_blocked(self, request, faults):
        """Whether a key may be locked by a transaction whose outcome this side cannot learn.

        That takes a transaction which the fault has interrupted or defeated, and enough unreachable
        nodes to hold a majority of its record. The record has as many replicas as the keys.
        """
        if not faults:
            return False
        names = self._site.world_of(request.node).names
        absent = [node for node in names if not self._are_connected({request.node, node}, faults)]
        if 2 * len(absent) < min(map(len, request.replica_sets)):
            return False
        onset_s = min(fault.began_s for fault in faults)
        last_onset_s = max(fault.began_s for fault in faults)
        release_s = LOCK_RELEASE_S + TRANSACTION_ROUND_TRIPS * self._site.round_trip_s
        return any(
            other.began_s <= last_onset_s + DETECTION_S
            or not self._has_quorum(other, faults)
            or not self._are_connected({request.node, other.node}, faults)
            for other in self._rivals(request, onset_s - release_s)
        )

    def _rivals(self, request, since_s):
        return [
            other
            for other in self._transactions
            if other is not request and other.ended_s >= since_s and other.keys & request.keys
        ]

    def _round_trips(self, request):
        """Transactions on the same key run one after another, and other requests wait for them."""
        total = request.round_trips * self._count_attempts(request)
        since_s = request.began_s - TRANSACTION_ROUND_TRIPS * self._site.round_trip_s
        if any(self._abandoned_s.get(key, math.inf) < since_s for key in request.keys):
            total += TRANSACTION_ROUND_TRIPS  # the first request to find the lock resolves it
        for rival in self._rivals(request, since_s):
            has_committed = rival.ended_s <= request.began_s and not rival.failure
            total += RELEASE_ROUND_TRIPS if has_committed else rival.round_trips
        return total

    def _count_attempts(self, request):
        """A request starts again after each flush of its bucket that overtakes it."""
        buckets = {key[:2] for key in request.keys}
        return 1 + sum(self._site.count_flushes(bucket, request.began_s) for bucket in buckets)

    def _is_in_minority(self, request, faults):
        """Whether, for the whole request, no message could reach a majority of a key's replicas."""
        if request.needs is not Needs.MAJORITY:
            return False
        for fault in faults:
            is_within = fault.began_s < request.began_s and request.ended_s < fault.ended_s
            if fault.is_partition and is_within and not request.is_moving:
                for replicas in request.replica_sets:
                    side = [node for node in replicas if (request.node, node) not in fault.links]
                    if 2 * len(side) <= len(replicas):
                        return True
        return False

    def _report(self, rule, request, faults):
        names = sorted(key.key.decode() for key in request.keys)
        self._site.report(
            rule,
            request.what,
            f"{request.failure or 'succeeded'}; sent to {request.node} at {request.began_s:.3f} s"
            f" for {names[:8]}, and took {request.ended_s - request.began_s:.3f} s;"
            f" primaries {sorted(map(sorted, request.replica_sets))};"
            f" faults: {', '.join(map(str, faults)) or 'none'}",
        )


def _links_among(nodes):
    return {(source, target) for source in nodes for target in nodes}
