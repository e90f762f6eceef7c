"""Health rules about quorums: which requests fail now, and which after the next failure.

They count answers as `core/quorums/tally.py` does, for requests that use their bucket's default
quorums.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from functools import lru_cache
from typing import Final, NamedTuple

from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.health_summary import Finding, FindingKind, HealthSummary, Severity
from dynamo.core.reports.node_health import Quorums, ReplicaSets
from dynamo.core.reports.partitions import partitions_per_replica_set
from dynamo.core.reports.wording import list_nodes

_Quorum = ReadQuorum | WriteQuorum

_FailingRequests = dict[tuple[str, Quorums], bool]
"""The kinds of request that fail, as ("reads" or "writes", their quorums).

The value is True if they fail for all keys, and False if only for some.
"""

_STAND_IN_STATES: Final = ("joining", "receiving", "member")
"""The states of nodes that can stand in."""


class _Machine(NamedTuple):
    """Counts of the nodes on one machine that a request for some partition can use.

    Attributes:
        primaries: the primaries whose answers count.
        rebuilding: primaries that lost their disks. Their answers do not count, yet they are asked,
            so no stand-in replaces them.
        spare: nodes that can stand in.
        missing: primaries that need a stand-in.
    """

    primaries: int
    rebuilding: int
    spare: int
    missing: int = 0

    @property
    def replicas(self) -> int:
        """The number of all primaries on the machine, whether or not they are usable."""
        return self.primaries + self.rebuilding + self.missing


_UsableMachines = Sequence[_Machine]

_MachineLayout = tuple[tuple[int, _Machine], ...]
"""The machines of a partition's primaries, each with its number of usable nodes.

Most partitions have the same layout, so each layout is evaluated once.
"""


def _after_a_failure(supply: _UsableMachines) -> list[_UsableMachines]:
    """Each distinct list of machines that can remain after one machine fails."""
    return [
        [*supply[:index], _Machine(0, 0, 0, supply[index].replicas), *supply[index + 1 :]]
        for index in map(supply.index, set(supply))
    ] or [supply]


def _meets_quorum(supply: _UsableMachines, quorum: _Quorum, machines_max: int) -> bool:
    if isinstance(quorum, ReadQuorum):
        # A stand-in lacks the keys that were written before the failure.
        primaries_min = quorum.pr
        has_stand_ins = quorum.sloppy and quorum.notfound_ok
    else:
        primaries_min = quorum.pw
        has_stand_ins = quorum.sloppy
    if machines_max:
        needed = max(quorum.required_acks, quorum.node_confirms)
        if not (
            _fills_slots(supply, primaries_min, machines_max, has_stand_ins=False)
            and _fills_slots(supply, needed, machines_max, has_stand_ins=has_stand_ins)
        ):
            return False
    primaries = sum(machine.primaries for machine in supply)
    open_slots = max(quorum.n - primaries - sum(machine.rebuilding for machine in supply), 0)
    stand_ins = min(open_slots, sum(machine.spare for machine in supply)) if has_stand_ins else 0
    # Stand-ins are taken from machines without a primary first.
    machines = sum(machine.primaries > 0 for machine in supply)
    machines += min(
        stand_ins, sum(machine.spare > 0 for machine in supply if not machine.primaries)
    )
    return (
        primaries >= primaries_min
        and primaries + stand_ins >= quorum.required_acks
        and machines >= quorum.node_confirms
    )


def _fills_slots(
    supply: _UsableMachines, needed: int, machines_max: int, *, has_stand_ins: bool
) -> bool:
    """Whether `needed` primaries can reply or be replaced, on enough distinct machines.

    As in `PreferenceList.eligible_stand_ins`, a stand-in is on its primary's machine, or is the
    only one on a machine without a primary.
    """
    owners = [machine for machine in supply if machine.replicas]
    filled = [machine.primaries for machine in owners]
    substitutes = 0
    if has_stand_ins:
        filled = [machine.primaries + min(machine.missing, machine.spare) for machine in owners]
        unfilled = sum(max(machine.missing - machine.spare, 0) for machine in owners)
        others = [machine for machine in supply if machine.spare and not machine.replicas]
        substitutes = min(unfilled, len(others))
    spanned = len(filled) - filled.count(0) + substitutes
    # Until the placement catches up with a higher `n_val`, other nodes hold the extra replicas.
    slots = min(needed, sum(machine.replicas for machine in owners))
    return sum(filled) + substitutes >= slots and spanned >= min(needed, machines_max, len(owners))


def _supplies(
    sets: ReplicaSets,
    machine_of: Mapping[NodeId, str],
    up: Set[NodeId],
    staying: Set[NodeId],
    rebuilding: Set[NodeId],
) -> dict[_UsableMachines, int]:
    """Group the partitions by how many primaries and stand-ins they can use on each machine.

    Returns the number of partitions in each group.
    """
    sizes = Counter(machine_of[node] for node in staying & up)

    def kind_of(primaries: Set[NodeId]) -> _MachineLayout:
        found: dict[str, tuple[int, int, int, int]] = {}
        for node in primaries:
            machine = machine_of.get(node, node)
            counted, uncounted, spare, missing = found.get(machine, (0, 0, sizes[machine], 0))
            if node not in up:
                missing += 1
            elif node in rebuilding:
                uncounted += 1
            else:
                counted += 1
            if node in up and node in staying:
                spare -= 1
            found[machine] = counted, uncounted, spare, missing
        return tuple(sorted((sizes[name], _Machine(*counts)) for name, counts in found.items()))

    def supply_of(kind: _MachineLayout) -> _UsableMachines:
        others = Counter(sizes.values()) - Counter(size for size, _ in kind)
        return (*(machine for _, machine in kind), *(_Machine(0, 0, n) for n in others.elements()))

    kinds = Counter[_MachineLayout]()
    supplies = Counter[_UsableMachines]()
    for nodes, partitions in sets.items():
        kinds[kind_of(nodes)] += partitions
    for kind, partitions in kinds.items():
        supplies[supply_of(kind)] += partitions
    return supplies


@lru_cache(maxsize=4)  # cached, since load balancers check health every second
def count_served_partitions(
    ring: Ring, count: ReplicaCount | None, quorums: Quorums, reachable: frozenset[NodeId]
) -> int:
    """The number of partitions whose reads and writes meet their quorums among these nodes.

    `count` is as in `Ring.preference_list`.
    """
    if (placement := ring.placement) is None:
        return 0
    machines = {node: site.machine for node, site in placement.failure_domains.items()}
    sets = partitions_per_replica_set(ring, quorums.write.n, count)
    supplies = _supplies(sets, machines, reachable, placement.staying_members, rebuilding=set())
    return sum(
        partitions
        for supply, partitions in supplies.items()
        if _meets_quorum(supply, quorums.read, placement.quorum_machines_max)
        and _meets_quorum(supply, quorums.write, placement.quorum_machines_max)
    )


class QuorumOutlook:
    """The requests that cannot meet their quorums, in phrases like "all writes with ...".

    Attributes:
        now: the requests that fail now; empty if none does.
        after_a_failure: the requests that would fail if one more machine failed.
        working: the requests that work although others fail now; empty if none does.
        counted: what quorums count: "nodes" or "machines".
    """

    def __init__(self, seen: HealthSummary) -> None:
        self._evidence = seen
        self.counted = "machines" if seen.situation.quorum_machines_max > 1 else "nodes"
        # If only some links are broken, judge by the node that reaches the fewest others.
        cut_off = {
            node: set(local_health.unreached) - seen.away
            for node, local_health in seen.vitals.items()
        }
        worst = max(cut_off, key=lambda node: len(cut_off[node]), default=seen.situation.me)
        lost = seen.away | cut_off.get(worst, set())
        self._at = f" at {worst}" if lost != seen.away else ""
        running = {
            health.node for health in seen.situation.nodes if health.state != "gateway"
        } - lost
        self._running_per_machine = sorted(
            Counter(seen.machines[node] for node in running).values()
        )
        self._supplies = {
            "reads": self._supplies_without(lost, seen.rebuilding),
            "writes": self._supplies_without(lost | seen.full, set()),
        }
        failing = self._failing_requests(failures=0)
        self.now, self.working = self._describe_failing(failing), self._describe_working(failing)
        self.after_a_failure = self._describe_failing(self._failing_requests(failures=1))

    def _supplies_without(
        self, lost: set[NodeId], rebuilding: set[NodeId]
    ) -> dict[int, list[_UsableMachines]]:
        """For each `n_val`, the distinct ways in which partitions' usable nodes lie on machines.

        The nodes in `lost` are not usable.
        """
        situation = self._evidence.situation
        machines = self._evidence.machines
        up = {health.node for health in situation.nodes} - lost
        staying = {health.node for health in situation.nodes if health.state in _STAND_IN_STATES}
        return {
            n: list(_supplies(sets, machines, up, staying, rebuilding))
            for n, sets in situation.replica_sets.items()
        }

    def _failing_requests(self, *, failures: int) -> _FailingRequests:
        by_quorums = self._evidence.situation.quorums
        machines_max = self._evidence.situation.quorum_machines_max
        is_total: _FailingRequests = {}
        for quorums in by_quorums:
            both: dict[str, _Quorum] = {"reads": quorums.read, "writes": quorums.write}
            for kind, quorum in both.items():
                met = [
                    _meets_quorum(left, quorum, machines_max)
                    for supply in self._supplies[kind][quorum.n]
                    for left in (_after_a_failure(supply) if failures else [supply])
                ]
                if not all(met):
                    # A failure may hit only some partitions, unless too few nodes are left for any.
                    sizes = self._running_per_machine[failures:]
                    machines = max(quorum.node_confirms, min(quorum.required_acks, machines_max))
                    too_few = sum(sizes) < quorum.required_acks or len(sizes) < machines
                    is_total[kind, quorums] = too_few or not (failures or any(met))
        return is_total

    def _describe_working(self, is_total: _FailingRequests) -> str:
        by_quorums = self._evidence.situation.quorums
        hit = {quorums for _, quorums in is_total}
        if names := [name for quorums in by_quorums.keys() - hit for name in by_quorums[quorums]]:
            return f"reads and writes in {list_nodes(names, 'types and buckets')}"
        if kinds := {"reads", "writes"} - {kind for kind, _ in is_total}:
            return min(kinds)
        return "" if sum(is_total.values()) == 2 * len(hit) else "some requests"

    def _describe_failing(self, is_total: _FailingRequests) -> str:
        by_quorums = self._evidence.situation.quorums
        if not is_total:
            return ""
        kinds = sorted({kind for kind, _ in is_total})
        hit = {quorums for _, quorums in is_total}
        extent = "all" if sum(is_total.values()) == len(kinds) * len(hit) else "some"
        names = [name for quorums in hit for name in by_quorums[quorums]]
        where = (
            "" if len(hit) == len(by_quorums) else f" in {list_nodes(names, 'types and buckets')}"
        )
        return f"{extent} {' and '.join(kinds)} with default quorums{where}{self._at}"


def describe_failing_listings(seen: HealthSummary) -> str:
    """The listings that are certain to fail because nodes are away; "" if there are none.

    Stand-ins do not help them. With sloppy quorums, any node that is away may also hold the only
    copies of a write, so N - R is the limit for the whole cluster (`coverage/hint_survey.py`).
    """
    situation = seen.situation
    lost = [node.node for node in situation.nodes if node.partitions and node.node in seen.away]
    machines = len({seen.machines[node] for node in lost})
    lost_votes = machines if machines < situation.quorum_machines_max else len(lost)

    def fails(read: ReadQuorum) -> bool:
        needed = max(read.required_acks, read.pr)
        return min(seen.live[read.n]) < needed or (read.sloppy and lost_votes > read.n - needed)

    hit = [quorums for quorums in situation.quorums if lost and fails(quorums.read)]
    if not hit:
        return ""
    names = [name for quorums in hit for name in situation.quorums[quorums]]
    is_all = len(hit) == len(situation.quorums)
    where = "" if is_all else f" in {list_nodes(names, 'types and buckets')}"
    return f"listings, ranges and queries with default quorums{where}"


def unmet_quorum_findings(outlook: QuorumOutlook) -> Iterator[Finding]:
    """Requests that fail for lack of nodes, whether or not a client has sent one yet."""
    if outlook.now:
        yield Finding(
            Severity.BAD,
            "Requests are failing",
            f"Too few {outlook.counted} are available: {outlook.now} fail.",
            "No. Clients receive 503 errors.",
            f"Bring {outlook.counted} back online, add {outlook.counted}, or lower the buckets'"
            " quorums (r, w, dw, pr, pw).",
            presses=True,
        ).about(FindingKind.QUORUMS_UNAVAILABLE)


def invalid_quorum_findings(seen: HealthSummary, *, affects_readiness: bool) -> Iterator[Finding]:
    """Report default quorums above `n_val`, either those that readiness checks use or the rest."""
    invalid = [
        quorums
        for quorums in seen.situation.invalid_quorums
        if quorums.affects_readiness == affects_readiness
    ]
    if invalid:
        owner, names, _ = min(invalid)
        others = f" and {len(invalid) - 1:,} more" if len(invalid) > 1 else ""
        yield Finding(
            Severity.BAD if affects_readiness else Severity.WARN,
            "Default quorums are invalid",
            f"Default quorums exceed n_val in {owner}{others}, so requests that use them fail.",
            "No. Load balancers consider every node unavailable."
            if affects_readiness
            else "Yes, if clients specify their own quorums.",
            f"Lower {', '.join(names)} or raise n_val in the properties of {owner}.",
        )


def describe_next_failure(seen: HealthSummary, outlook: QuorumOutlook) -> str:
    """What clients notice if one more machine fails."""
    effects = [f"{outlook.after_a_failure} fail"] if outlook.after_a_failure else []
    if seen.fewest_machines < 2:
        effects.append("some keys may have no live replica")
    condition = f"If {'one more' if seen.away else 'a'} {seen.unit} fails"
    if not effects:
        return f"{condition}, requests still meet their quorums, and all data has a live replica."
    return f"{condition}, {', and '.join(effects)}."
