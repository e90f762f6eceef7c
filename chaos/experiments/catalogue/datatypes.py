"""E32: counters and sets are updated on both sides of a split."""

from collections.abc import Sequence

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.rules.coverage import HINT, UNMET
from chaos.experiments.catalogue.half_split import halves
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import as_the_ring_says
from chaos.experiments.trial.plan import TrialPlan, in_each
from chaos.workloads.counters import Tallies

MODES = tuple(
    ConsistencyMode(r=2, w=2, sloppy=sloppy, conflicts=datatype)
    for datatype in (Conflicts.COUNTER, Conflicts.SET)
    for sloppy in (True, False)
)


class DataTypes(Experiment):
    """Counters and sets are updated on both sides of a split."""

    id = "E32"
    name = "data-types"
    title = "Counters and sets are updated on both sides of a split"
    hypothesis = (
        "Counters and sets lose no acknowledged update in a split, although no client sends a"
        " context or resolves a conflict."
    )
    faults = "All links between n1 n2 and n3 n4 n5 are cut."
    must_hold = (
        "In the end every node shows each acknowledged increment once and each acknowledged member,"
        " and replicas converge."
    )
    meets = (HINT, UNMET)
    predicted = (
        "With a sloppy quorum both sides take every update. With a strict one, a key is updated"
        " only on the side that has two of its primaries."
    )
    expect = (as_the_ring_says,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return halves(cuts, in_each(MODES, Tallies, 25, keys=20))
