"""E37: requests for many keys while one node is cut off."""

from collections.abc import Sequence

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.rules.coverage import UNMET
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import by_phase
from chaos.experiments.trial.deployments.dynamo_nodes import CLUSTER
from chaos.experiments.trial.plan import NODES, TrialPlan, in_each
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import after_detection
from chaos.workloads.multi_key import LISTED, Batches, Lists, LongLists

SIDES = {"A": NODES[:1], "B": NODES[1:3]}
LONG_KEYS = 600  # a node lists 500 keys of a partition in one page


class ManyKeys(Experiment):
    """Requests for many keys while one node is cut off."""

    id = "E37"
    name = "many-keys"
    title = "Requests for many keys while one node is cut off"
    hypothesis = "A request for many keys has the guarantees of a request for each of them."
    faults = "n1 is cut off from n2 and n3."
    must_hold = (
        "With a strict quorum, a list has every key that was acknowledged before it, and no deleted"
        " one. Nothing acknowledged is lost."
    )
    meets = (UNMET,)
    predicted = "n1 refuses strict requests until the network heals."
    expect = (by_phase,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links {PAST[CutKind(cut)]}",
                nodes=NODES[:3],
                sides=SIDES,
                load=(
                    *in_each([LISTED], Lists, 45, keys=40),
                    *in_each(
                        [LISTED], LongLists, 15, keys=LONG_KEYS, partitions=CLUSTER["partitions"]
                    ),
                    *in_each([LISTED, ConsistencyMode(r=1, w=1, sloppy=True)], Batches, 6, keys=20),
                ),
                faults=(after_detection(Fault.of("split", *SIDES.values(), how=cut), 2),),
                calm_s=1,
            )
            for cut in cuts
        )
