"""E3: each node reaches a different part of the cluster: a ring of majorities, and a bridge."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from chaos.checkers.findings import Finding, Measurement
from chaos.checkers.outcomes import Rule
from chaos.checkers.predictions.availability import WRITE
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules.coverage import HINT, SIBLINGS, UNMET
from chaos.experiments.catalogue.halves import MODES
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements import partitions
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.trial.plan import NODES, TrialPlan, clients_for_sides, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.workloads.registers import Registers

RING = "ring"
BRIDGE = "bridge"
MIDDLE = "n3"

SHAPES: Final = {
    RING: (Fault.of("ring", NODES), "each node reaches only its two neighbours"),
    BRIDGE: (Fault.of("cut", NODES[:2], NODES[3:]), "n1 n2 | n4 n5, bridged by n3"),
}
SIDES: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    RING: {RING: NODES},
    BRIDGE: {"A": NODES[:2], BRIDGE: (MIDDLE,), "B": NODES[3:]},
}
CLIENTS: Final = {
    RING: clients_for_sides(SIDES[RING]),
    BRIDGE: (
        *clients_for_sides({side: SIDES[BRIDGE][side] for side in "AB"}),
        *clients_for_sides({BRIDGE: (MIDDLE,)}, each=2),
    ),
}

CHANGES_A_MINUTE_MAX: Final = 12.0
"""The limit on how often a node marks another up or down. A flapping failure detector does so at
every heartbeat. A busy machine causes an occasional false suspicion, which is two changes."""

PEER_STATUS_IS_STABLE: Final = Rule(
    "failure detection is stable throughout the partition",
    "node",
    statement=f"a detected partition causes at most {CHANGES_A_MINUTE_MAX:g} status"
    " changes per node-minute",
)


@conclude_each_trial
def check_steady_detection(trial: Trial) -> Iterator[Finding]:
    """Check that failure detectors do not flap, although neighbours reach different nodes."""
    changes = partitions.status_changes_per_minute(trial)
    numbers = {"changes_per_node_and_minute": changes, "limit": CHANGES_A_MINUTE_MAX}
    holds = (changes or 0.0) <= CHANGES_A_MINUTE_MAX
    unknown = (
        "too few samples show that the nodes had detected the partition" if changes is None else ""
    )
    yield PEER_STATUS_IS_STABLE.judge(
        trial, len(trial.head.nodes), numbers, holds=holds, unknown=unknown
    )
    yield Measurement("changes_between_up_and_down_per_node_and_minute", changes, predicted=0.0)
    yield partitions.tabulate_availability_by_node(trial, WRITE)


class NoGlobalMajority(Experiment):
    """Each node can reach a different part of the cluster."""

    id = "E3"
    name = "no-global-majority"
    hypothesis = (
        "Requests do not require a cluster-wide majority or agreement on which nodes are up. Each"
        " request needs only the primaries of its key, as seen by its coordinator."
    )
    faults = (
        "In one trial, each node reaches only its two neighbours in a ring, so every node sees a"
        f" different majority. In the other, two sides cannot reach each other, but {MIDDLE} can"
        " reach both."
    )
    must_hold = (
        "Failure detection is stable, no acknowledged write is lost, siblings are exact, strict"
        " reads with R + W > N are never stale, and replicas converge."
    )
    meets = (SIBLINGS, HINT, UNMET)
    predicted = (
        "A sloppy request succeeds on any node that can reach R or W nodes. A strict read"
        " requires the receiving node to reach R primaries. A strict write requires it to reach a"
        " primary that can itself reach W primaries."
    )

    expect = (
        check_predicted_availability,
        partitions.measure_detection_time,
        check_steady_detection,
    )

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=shape,
                title=f"{shape}: {text}",
                sides=SIDES[shape],
                clients=CLIENTS[shape],
                load=load_per_mode(MODES, Registers, 45, keys=40),
                faults=(schedule_after_detection(replace(fault, how=preferred_cut(cuts)), 8),),
            )
            for shape, (fault, text) in SHAPES.items()
        )
