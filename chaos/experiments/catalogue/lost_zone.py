"""E38: all nodes in one of three zones are killed."""

from collections.abc import Sequence
from random import Random

from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.checkers.rules.coverage import HINT
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import check_all_answered, measure_requests_by_phase
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import schedule_after_detection
from chaos.workloads.registers import Registers

ZONES = {"a": ("n1", "n2"), "b": ("n3", "n4"), "c": ("n5", "n6")}

MODES = (STRICT, SLOPPY)


class LostZone(Experiment):
    """One of three zones fails."""

    id = "E38"
    name = "lost-zone"
    hypothesis = (
        "Each key has a replica in every zone, so any two zones form a quorum for every key."
    )
    faults = (
        "Six nodes are spread over three zones. Both nodes in one zone are killed and later"
        " restarted."
    )
    must_hold = "Every request through the other zones succeeds, and nothing is lost."
    meets = (HINT,)
    predicted = "A write can fail only if it was forwarded to a node just as that node was killed."
    expect = (measure_requests_by_phase, check_all_answered)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        dead = Random(seed).choice(list(ZONES))
        plan = TrialPlan(
            name="zone",
            title=f"zone {dead} is down",
            nodes=(*NODES, "n6"),
            own={node: {"zone": zone} for zone, nodes in ZONES.items() for node in nodes},
            sides={zone: nodes for zone, nodes in ZONES.items() if zone != dead},
            load=load_per_mode(MODES, Registers, 30, keys=40),
            faults=(schedule_after_detection(Fault.of("kill", ZONES[dead]), 3),),
        )
        return (plan,)
