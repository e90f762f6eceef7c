"""E1: the network splits the cluster in two."""

from collections.abc import Sequence

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.rules.coverage import HINT, SIBLINGS, UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import as_the_ring_says
from chaos.experiments.measurements.partitions import stale_by_side
from chaos.experiments.trial.plan import (
    AFTER_S,
    CALM_S,
    NODES,
    ClientPlan,
    LoadSpec,
    TrialPlan,
    in_each,
)
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import after_detection
from chaos.workloads.registers import Registers

SIDES = {"A": NODES[:2], "B": NODES[2:]}

MODES = (
    ConsistencyMode(r=2, w=2, sloppy=False),
    ConsistencyMode(r=2, w=2, sloppy=True),
    ConsistencyMode(r=1, w=1, sloppy=False),
    ConsistencyMode(r=1, w=1, sloppy=True),
    ConsistencyMode(r=1, w=3, sloppy=False),
)

PRIMARY_QUORUM = ConsistencyMode(r=2, w=2, sloppy=True, pr=2, pw=2)


def split_in_halves(cut: str) -> Fault:
    """The split of n1 and n2 from the others; `cut` is a `CutKind`."""
    return Fault.of("split", *SIDES.values(), how=cut)


def halves(
    cuts: Sequence[str],
    load: Sequence[LoadSpec],
    lasts_s: float = 6.0,
    *,
    clients: Sequence[ClientPlan] = (),
    calm_s: float = CALM_S,
    after_s: float = AFTER_S,
) -> tuple[TrialPlan, ...]:
    """For each way to cut links, a trial that splits n1 n2 from n3 n4 n5."""
    return tuple(
        TrialPlan(
            name=cut,
            title=f"links {PAST[CutKind(cut)]}",
            sides=SIDES,
            clients=clients,
            load=load,
            faults=(after_detection(split_in_halves(cut), lasts_s),),
            calm_s=calm_s,
            after_s=after_s,
        )
        for cut in cuts
    )


class HalfSplit(Experiment):
    """Two of five nodes do not hear the other three."""

    id = "E1"
    name = "half-split"
    hypothesis = (
        "Each request chooses its availability in a network split. A strict quorum is answered only"
        " where enough primaries of the key are on the client's side, a sloppy one wherever there"
        " are enough nodes. PR and PW ask for primaries in a sloppy quorum too. Reads may be stale"
        " unless R + W > N in a strict quorum, or PR + PW > N."
    )
    faults = "All links between n1 n2 and n3 n4 n5 are cut."
    must_hold = (
        "No acknowledged write is lost, siblings are exact, no deleted value comes back, and"
        " replicas converge."
    )
    meets = (SIBLINGS, HINT, UNMET)
    predicted = (
        "A request is answered if at least R or W of its key's primaries (strict), or of all nodes"
        " (sloppy), are on the client's side, and PR or PW primaries among them. Where each key is"
        " stored is known, so the prediction is exact."
    )
    expect = (as_the_ring_says, stale_by_side)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return halves(cuts, in_each((*MODES, PRIMARY_QUORUM), Registers, 21, keys=40))
