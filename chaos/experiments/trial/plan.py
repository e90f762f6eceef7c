"""The plan of a trial as plain data: its nodes, clients, load and faults."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import StoreKind
from chaos.faults.kinds import FaultScope
from chaos.faults.schedule import ScheduledFault
from chaos.faults.switches import ScheduledSwitches
from chaos.workloads.workload import Workload

NODES: Final = ("n1", "n2", "n3", "n4", "n5")

MINORITY: Final = "minority"
MAJORITY: Final = "majority"
"""The smaller and the larger side of a split."""

PARTITIONS: Final = 64

REQUEST_TIMEOUT_S: Final = 1.0
CALM_S: Final = 2.0
AFTER_S: Final = 1.5
CONVERGENCE_S_MAX: Final = 30.0

AROUND_S: Final = 9.0
"""The seconds that a trial needs beyond its load, to start, converge and read all keys."""

NOTICED_S: Final = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientPlan:
    """A client, and the nodes that it sends requests to.

    Attributes:
        side: the side of a cut it is on, or `roaming`.
        nodes: its nodes. Each request goes to one of them, chosen uniformly at random.
    """

    name: str
    side: str
    nodes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSpec:
    """Part of a load: what clients do in one mode, and how often.

    Attributes:
        workload: creates the `Workload` from the mode and the options, once for each trial.
        rate_hz: workload steps started per second, by all clients together.
        at_random: steps start as a Poisson process, instead of evenly spaced.
        seed: loads with the same seed get keys in the same partitions, and make the same random
            choices at the same times. If empty, this load is independent of the others.
    """

    workload: Callable[..., Workload]
    mode: ConsistencyMode
    rate_hz: float
    options: Mapping[str, object] = field(default_factory=dict)
    at_random: bool = False
    seed: str = ""

    def make_workload(self) -> Workload:
        """A new instance of the workload."""
        workload = self.workload(self.mode, **self.options)
        if self.seed:
            workload.rename_keys_into_partitions(Random(self.seed), PARTITIONS)
        return workload


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipChange:
    """A membership change requested by an operator.

    Attributes:
        through: the node that receives the request.
        join: new nodes.
        replace: maps each lost node to the new node that takes over its partitions.
        leave: members that hand over their data and exit.
        is_first: it is requested just before the first fault, which then hits the rebalancing.
    """

    through: str
    join: tuple[str, ...] = ()
    replace: Mapping[str, str] = field(default_factory=dict)
    leave: tuple[str, ...] = ()
    is_first: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TrialPlan:
    """The description of one trial: its cluster, clients, load and faults.

    For an experiment without its own `run_trial`, `load` and `faults` define all that happens.
    `modes`, `clients`, `cut` and `expected_s` are derived from them unless they are given.

    Attributes:
        name: the name of the trial's directory, e.g. `refuse`.
        title: what distinguishes this trial from the others, in words.
        modes: the quorum settings that its clients use; by default those of the load.
        clients: the clients; by default one for each node, which sends to any node on the same
            side.
        sides: named groups of nodes, usually those that a network split separates; may be empty.
        cut: how links are cut (a `CutKind`); "" if no link is cut, or the faults use several kinds.
        expected_s: the approximate duration of the trial, for the progress bar.
        store: the kind of store under test.
        nodes: the names of the nodes.
        node: node settings that override the lab's defaults on every node.
        cluster: cluster settings that override the lab's defaults.
        own: further settings for single nodes, by node name.
        load: what clients do.
        faults: what is broken, and when.
        switches: when repair mechanisms are disabled and enabled, in chronological order. If there
            are any, all mechanisms are enabled after the load, so that replicas can converge.
        load_pauses_s: (start, duration) of each pause in the load, timed like the faults.
        change: a membership change, requested when the first fault's duration starts. Its new nodes
            are the last of `nodes`; they run from the start, and wait to join.
        calm_s: how long the load lasts before the first fault.
        after_s: how long the load lasts after the last fault, at least.
        loads_until_recovered: the load continues after `after_s` until the replicas have caught up,
            so that the time to converge does not depend on `after_s`.
        convergence_s_max: how long replicas may take to become equal after all faults have ended.
        client_timeout_s: how long a client waits for each response.
        direct: nodes and clients reach each other directly, without the proxies.
        redis_only: the clients' proxies lead to the Redis ports. Otherwise they lead to the HTTP
            ports, and Redis clients connect directly.
        light_sampling: compare the replicas of few keys in each sample, and make each
            key's final read through only one node.
        samples_replicas: whether replicas are compared under load, for the samples and the time to
            converge. The final check always compares them.
        full_load_cores: the CPU cores that real nodes need for the whole load; see `fit_to_cores`.
        busy_load_share: the share of the load that is sent if the machine is too busy.
        latency_spikes: simulated links have random latency spikes in addition to the faults.
        parameters: further values that the experiment or the store under test reads.
    """

    name: str
    title: str
    modes: tuple[ConsistencyMode, ...] = ()
    clients: Sequence[ClientPlan] = ()
    expected_s: float = 0.0
    sides: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    cut: str = ""
    store: StoreKind = StoreKind.CLUSTER
    nodes: tuple[str, ...] = NODES
    node: Mapping[str, object] = field(default_factory=dict)
    cluster: Mapping[str, object] = field(default_factory=dict)
    own: Mapping[str, Mapping[str, object]] = field(default_factory=dict)
    load: Sequence[LoadSpec] = ()
    faults: Sequence[ScheduledFault] = ()
    switches: Sequence[ScheduledSwitches] = ()
    load_pauses_s: Sequence[tuple[float, float]] = ()
    change: MembershipChange | None = None
    calm_s: float = CALM_S
    after_s: float = AFTER_S
    loads_until_recovered: bool = True
    convergence_s_max: float = CONVERGENCE_S_MAX
    client_timeout_s: float = REQUEST_TIMEOUT_S
    direct: bool = False
    redis_only: bool = False
    light_sampling: bool = False
    samples_replicas: bool = True
    full_load_cores: int = 1
    busy_load_share: float = 1.0
    latency_spikes: bool = True
    parameters: Mapping[str, object] = field(default_factory=dict)

    def __post_init__(self) -> None:
        kinds = {
            str(planned.fault.cut_kind)
            for planned in self.faults
            if planned.fault.scope is FaultScope.CUT
        }
        ends_s = [
            scheduled.until_s + (NOTICED_S if scheduled.after_detection else 0.0)
            for scheduled in self.faults
        ]
        ends_s += [switch.at_s for switch in self.switches]
        follows = {
            "modes": tuple(dict.fromkeys(flow.mode for flow in self.load)),
            "clients": clients_for_sides(self.sides or {"all": self.nodes}),
            "cut": kinds.pop() if len(kinds) == 1 else "",
            "expected_s": self.calm_s + max(ends_s, default=0) + self.after_s + AROUND_S,
        }
        for name, value in follows.items():
            if not getattr(self, name):
                object.__setattr__(self, name, value)

    @property
    def joining_node_count(self) -> int:
        """The number of nodes that are not members at first, and join during the trial."""
        return 0 if self.change is None else len(self.change.join) + len(self.change.replace)

    @property
    def untyped_n(self) -> int | None:
        """The default N of buckets without a type; None if the trial uses no such bucket."""
        return max((mode.n for mode in self.modes if mode.untyped), default=None)

    def fit_to_cores(self, cores: int) -> "TrialPlan":
        """This plan, with proportionally lower rates if there are fewer than `full_load_cores`."""
        if cores >= self.full_load_cores:
            return self
        return replace(self.scale_load(cores / self.full_load_cores), full_load_cores=cores)

    def scale_load(self, share: float) -> "TrialPlan":
        """This plan, with every request rate multiplied by `share`."""
        load = [replace(spec, rate_hz=spec.rate_hz * share) for spec in self.load]
        return replace(self, load=load)


def clients_for_sides(
    sides: Mapping[str, Sequence[str]], *, each: int = 1, roaming: int = 0
) -> tuple[ClientPlan, ...]:
    """Plan the clients of a trial.

    Each side gets `each` clients per node, which use any node on that side. Another `roaming`
    clients use the nodes on all sides.
    """
    everywhere = tuple(node for nodes in sides.values() for node in nodes)
    pinned = [
        ClientPlan(name=f"{side.lower()}{number}", side=side, nodes=tuple(nodes))
        for side, nodes in sides.items()
        for number in range(1, each * len(nodes) + 1)
    ]
    free = [
        ClientPlan(name=f"r{number}", side="roaming", nodes=everywhere)
        for number in range(1, roaming + 1)
    ]
    return (*pinned, *free)


def load_per_mode(
    modes: Iterable[ConsistencyMode],
    workload: Callable[..., Workload],
    rate_hz: float,
    *,
    at_random: bool = False,
    **options: object,
) -> tuple[LoadSpec, ...]:
    """One `LoadSpec` of a workload for each mode."""
    return tuple(
        LoadSpec(
            workload=workload, mode=mode, rate_hz=rate_hz, options=options, at_random=at_random
        )
        for mode in modes
    )
