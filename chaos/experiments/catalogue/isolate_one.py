"""E2: one node is isolated from all others, in both directions."""

from collections.abc import Sequence

from chaos.checkers.rules.coverage import HINT, UNMET
from chaos.experiments.catalogue.halves import MODES
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.partitions import measure_detection_time, measure_stale_reads
from chaos.experiments.trial.plan import NODES, TrialPlan, clients_for_sides, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import schedule_after_detection
from chaos.workloads.registers import Registers

ALONE = "n1"
SIDES = {"alone": (ALONE,), "others": tuple(node for node in NODES if node != ALONE)}

CLIENTS = (
    *clients_for_sides({"alone": SIDES["alone"]}, each=2),
    *clients_for_sides({"others": SIDES["others"]}),
)
"""A third of the clients use the isolated node, so that it gets enough requests to measure."""


class IsolateOne(Experiment):
    """One node is isolated."""

    id = "E2"
    name = "isolate-one"
    hypothesis = (
        "When one of five nodes is isolated, every key still has two primaries among the other"
        " nodes, so they serve all requests that need at most two replicas. The isolated node"
        " serves only requests that need one replica, from its own data."
    )
    faults = f"All links between {ALONE} and the other nodes are cut."
    must_hold = (
        "No acknowledged write is lost, siblings are exact, strict reads with R + W > N are never"
        " stale, and replicas converge."
    )
    meets = (HINT, UNMET)
    predicted = (
        "The majority side serves every request except W=3 writes to keys with a primary on the"
        " isolated node. The isolated node fails all requests with R=2 or W=2. With R=W=1, it"
        " serves all sloppy requests, and strict requests for its own keys."
    )

    expect = (check_predicted_availability, measure_detection_time, measure_stale_reads)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links {PAST[CutKind(cut)]}",
                sides=SIDES,
                clients=CLIENTS,
                load=load_per_mode(MODES, Registers, 45, keys=40),
                faults=(schedule_after_detection(Fault.of("split", *SIDES.values(), how=cut), 7),),
            )
            for cut in cuts
        )
