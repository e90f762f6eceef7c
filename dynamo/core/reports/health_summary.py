"""Derives from the nodes' reports which nodes are unreachable, and how many replicas are live."""

import enum
from collections import Counter
from collections.abc import Callable, Iterable, Set

from msgspec import Struct
from msgspec.structs import force_setattr, replace

from dynamo.core.ids import NodeId
from dynamo.core.reports.node_health import ClusterHealthInput, LocalHealthReport


class Severity(enum.StrEnum):
    """The severity of a finding."""

    BAD = "bad"
    WARN = "warn"
    OK = "ok"


class FindingKind(enum.StrEnum):
    """The kinds of finding that can cause, or result from, another finding."""

    UNREACHABLE = enum.auto()
    LINKS_DOWN = enum.auto()
    ADDRESS_CONFLICT = enum.auto()
    REPLICAS_MISSING = enum.auto()
    ONE_MACHINE_LEFT = enum.auto()
    DISK_FULL = enum.auto()
    DISK_NEARLY_FULL = enum.auto()
    DISK_FAILING = enum.auto()
    DISK_STALLED = enum.auto()
    SLOW_DISK = enum.auto()
    SLOW_LINK = enum.auto()
    LINK_FULL = enum.auto()
    LAGGING = enum.auto()
    SLOW = enum.auto()
    SATURATED = enum.auto()
    NOT_SERVING = enum.auto()
    CLOCKS_SPLIT = enum.auto()
    CLOCK_SKEW = enum.auto()
    HINTS_REJECTED = enum.auto()
    HINTS_BLOCKED = enum.auto()
    HINTS_STALLED = enum.auto()
    COLLECTION_BLOCKED = enum.auto()
    TRANSACTIONS_BLOCKED = enum.auto()
    REBUILD_BLOCKED = enum.auto()
    REBALANCE_BLOCKED = enum.auto()
    QUORUMS_UNAVAILABLE = enum.auto()
    QUORUM_FAILURES = enum.auto()
    OTHER_FAILURES = enum.auto()
    OVERLOAD = enum.auto()


class Finding(Struct, frozen=True):
    """A condition that an operator should know about.

    Attributes:
        meaning: A short summary of the condition.
        sentence: A one-sentence description of what was observed.
        can_wait: Whether action can be postponed, and why.
        to_do: The recommended action.
        presses: Whether the finding is urgent. The critical alert uses this field.
        condition: An identifier such as `disk_full`, if the finding can be a cause or consequence.
        nodes: The nodes that the condition involves, if it is limited to particular nodes.
        caused_by: The `condition` of the finding that explains this one, or empty if there is none.
            A consequence follows its cause, and repeats its `to_do`.
    """

    tone: Severity
    meaning: str
    sentence: str
    can_wait: str
    to_do: str
    presses: bool = False
    condition: str = ""
    nodes: tuple[NodeId, ...] = ()
    caused_by: str = ""

    def __post_init__(self) -> None:
        # The most severe findings are always urgent, so rules set this field only for warnings.
        if self.tone is Severity.BAD:
            force_setattr(self, "presses", True)

    def about(self, condition: FindingKind, nodes: Iterable[NodeId] = ()) -> "Finding":
        """A copy with the fields by which `group_by_cause` relates it to other findings."""
        return replace(self, condition=condition.value, nodes=tuple(sorted(nodes)))


class HealthSummary:
    """Totals and sets of nodes derived from the nodes' health reports, for the health rules.

    Attributes:
        local_health: the reports of the nodes that answered.
        away: members that no answering node can reach.
        rebuilding: members that lost their disk; their replicas do not count.
        full: members without free space.
        failing_fraction: the fraction of requests that fail at present.
        hints: the number of hints that wait for each node.
        live: `live[n][k]` is the number of partitions that have k live replicas for `n_val` n.
        fewest_replicas: the lowest number of live replicas that a key may have.
        machines: the machine of each member.
        fewest_machines: the lowest number of machines that the live replicas of a key are on.
        unit: what fails as a whole: a "machine" if some nodes share one, else a "node".
    """

    def __init__(self, situation: ClusterHealthInput) -> None:
        self.situation = situation
        self.vitals = {
            health.node: health.vitals for health in situation.nodes if health.vitals is not None
        }
        self.away = {
            health.node
            for health in situation.nodes
            if health.opinion != "up"
            and all(health.node in local_health.unreached for local_health in self.vitals.values())
        }
        self.rebuilding = self.nodes_where(lambda local_health: local_health.refills)
        self.full = self.nodes_where(lambda local_health: local_health.is_full)
        requests = self.sum_over_nodes(lambda local_health: local_health.current_counts.requests)
        self.failing_fraction = self.sum_over_nodes(
            lambda local_health: local_health.current_counts.failed_requests
        ) / max(requests, 1)
        self.hints = Counter[NodeId]()
        for local_health in self.vitals.values():
            self.hints.update(
                {kept.target: kept.hints for kept in local_health.hints if kept.hints}
            )
        sound = {health.node for health in situation.nodes} - self.away - self.rebuilding
        self.live = {n: Counter[int]() for n in situation.replica_sets}
        for n, sets in situation.replica_sets.items():
            for nodes, partitions in sets.items():
                self.live[n][min(len(nodes & sound), n)] += partitions
        self.fewest_replicas = min(min(live) for live in self.live.values())
        self.machines = {health.node: health.machine or health.node for health in situation.nodes}
        self.unit = "node" if len(set(self.machines.values())) == len(self.machines) else "machine"
        self.fewest_machines = min(
            min(len({self.machines[node] for node in nodes & sound}), n)
            for n, sets in situation.replica_sets.items()
            for nodes in sets
        )

    def node_or_machine_names(self, nodes: Set[NodeId]) -> list[str]:
        """Names for `nodes` in a message.

        If all nodes of a machine with several are included, they become one name, such as "machine
        m1".
        """
        names: list[str] = []
        for machine in {self.machines[node] for node in nodes}:
            mates = {node for node, other in self.machines.items() if other == machine}
            names += [f"machine {machine}"] if len(mates) > 1 and mates <= nodes else mates & nodes
        return names

    def nodes_where(self, holds: Callable[[LocalHealthReport], object]) -> set[NodeId]:
        """The nodes whose health reports meet a condition."""
        return {node for node, local_health in self.vitals.items() if holds(local_health)}

    def nodes_named_in_reports(
        self, names: Callable[[LocalHealthReport], Iterable[NodeId]]
    ) -> set[NodeId]:
        """All nodes that appear in a field of any node's report; `names` reads that field."""
        return {node for local_health in self.vitals.values() for node in names(local_health)}

    def sum_over_nodes(self, count: Callable[[LocalHealthReport], int]) -> int:
        """The sum of `count` over the reports of the nodes that answered."""
        return sum(map(count, self.vitals.values()))

    def nodes_in_state(self, state: str) -> set[NodeId]:
        """The reachable nodes that are in `state`, such as "joining"."""
        return {health.node for health in self.situation.nodes if health.state == state} - self.away
