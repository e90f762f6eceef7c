"""Generates a seed's random faults, aimed at the requests of the fault-free run. No IO."""

from collections.abc import Collection, Sequence
from random import Random
from typing import Final

from chaos.faults.generator import FaultTarget, choose_shape, select_fault_shapes
from chaos.simulation.requests import SeenRequest
from chaos.testing.runs.cases import DURATIONS_S, FaultCase, PlacedFault

_EARLY_FAULT_FRACTION: Final = 0.2
_BRIEF_FAULT_FRACTION: Final = 0.15
"""The fraction of faults that last only for the next few requests; the others outlast timeouts and
failure detection. For `lose-replies` it is the fraction of long faults."""

_LONG_S: Final = (2.0, 2.0, 3.0, 5.0, 5.0, 8.0, 15.0)
_LONG_SPLIT_DURATIONS_S: Final = (5.0, 5.0, 8.0)
"""The possible durations of a long network partition. None is short, because both sides make
progress only after the nodes have noticed the partition.
"""

_TOTAL_FAULT_S_MAX: Final = 8.0
"""Once the faults of a seed last this long in total, further faults are brief, because simulating
virtual time costs CPU."""


def draw_case(
    seed: int, work: Sequence[SeenRequest], nodes: Sequence[str], kinds: Collection[str]
) -> FaultCase:
    """Generate up to three distinct faults for the requests in `work`; fewer if it is short."""
    rng = Random(f"faults/{seed}")
    shapes = select_fault_shapes(kinds)
    asked = sorted({request.node for request in work})
    faults: list[PlacedFault] = []
    for _ in range(min(3, len(shapes), rng.randint(1, 2) + len(work) // 5)):
        shapes.remove(shape := choose_shape(rng, shapes))
        is_of_reply = shape.kind == "lose-replies"
        writes = [at for at, request in enumerate(work) if request.is_write and is_of_reply]
        at = rng.choice(writes or range(len(work)))
        fault = shape.draw(
            FaultTarget(rng, nodes, work[at].node, work[at].primaries or nodes, asked)
        )
        is_spent = sum(placed.lasts_s for placed in faults) >= _TOTAL_FAULT_S_MAX
        if is_spent or rng.random() < (
            1 - _BRIEF_FAULT_FRACTION if is_of_reply else _BRIEF_FAULT_FRACTION
        ):
            last = work[min(at + rng.randint(0, 2), len(work) - 1)]
            needed_s = (last.ended_s or last.sent_s) - work[at].sent_s
            lasts_s = next(
                (duration_s for duration_s in DURATIONS_S if duration_s > needed_s), DURATIONS_S[-1]
            )
        else:
            lasts_s = rng.choice(_LONG_SPLIT_DURATIONS_S if shape.kind == "split" else _LONG_S)
        is_before = not is_of_reply and rng.random() < _EARLY_FAULT_FRACTION
        faults.append(PlacedFault(fault, 0 if is_before else at + 1, lasts_s))
    return FaultCase(seed, tuple(sorted(faults, key=lambda placed: placed.at_request)))
