"""The partition of five nodes into sides of two and three, which several experiments use."""

from collections.abc import Sequence
from typing import Any

from chaos.checkers.recordings.modes import SLOPPY, SLOPPY_ONE, STRICT, ConsistencyMode
from chaos.experiments.trial.plan import NODES, LoadSpec, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import schedule_after_detection
from chaos.workloads.racing_adds import RacingAdds

SIDES = {"A": NODES[:2], "B": NODES[2:]}

MODES = (
    STRICT,
    SLOPPY,
    ConsistencyMode(r=1, w=1, sloppy=False),
    SLOPPY_ONE,
    ConsistencyMode(r=1, w=3, sloppy=False),
)

RACING_ADDS = LoadSpec(
    workload=RacingAdds, mode=SLOPPY, rate_hz=8.0, options={"away_from": SIDES["A"]}
)
"""Concurrent writes that side A must keep as siblings without reaching any primary of their key."""

RACING_ADDS_NOTE = "The racing additions use a key selected for its few primaries on side A."


def split_in_halves(cut: str) -> Fault:
    """The split of n1 and n2 from the others; `cut` is a `CutKind`."""
    return Fault.of("split", *SIDES.values(), how=cut)


def plan_half_split(cut: str, load: Sequence[LoadSpec], lasts_s: float, **more: Any) -> TrialPlan:  # noqa: ANN401
    """A trial that splits n1 n2 from n3 n4 n5. `more` are further fields of the plan."""
    title = f"links {PAST[CutKind(cut)]}"
    faults = [schedule_after_detection(split_in_halves(cut), lasts_s)]
    return TrialPlan(name=cut, title=title, sides=SIDES, load=load, faults=faults, **more)
