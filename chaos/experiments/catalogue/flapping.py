"""E21: the network between two halves of the cluster is repeatedly cut and healed."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import (
    Finding,
    Measurement,
    Unknown,
    make_measurements,
    make_observation,
)
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import Window, requests_in, whole_fault_window
from chaos.checkers.support.blind_spots import why_unknown
from chaos.checkers.support.counters import HINTS_STORED, counter_increase
from chaos.checkers.support.spans import possible_fault_span
from chaos.experiments.catalogue.halves import SIDES, split_in_halves
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import all_nodes_up_since_s
from chaos.experiments.measurements.moves import measure_requests_by_phase
from chaos.experiments.measurements.partitions import PEER_STATUSES
from chaos.experiments.trial.plan import TrialPlan, load_per_mode
from chaos.faults.links import PAST, CutKind
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import count_answered, percent_answered
from chaos.workloads.registers import Registers

MODES = (STRICT, SLOPPY)

FLAPPING_S = 15.0
LEAST_S = 1.0
MOST_S = 2.0
AFTER_S = 6.0
_CHANGE_S: Final = 0.4  # the time that the proxies need to make a cut and to heal it

_DIALLED_S: Final = 1.0
"""The longest pause between dials. A node may be up but unconnected for this long."""

DIALS_HZ_MAX: Final = 5.0
"""The limit on connection attempts (dials) per second for each broken link. The backoff doubles
from 50 ms to 1 s, so a cut of one or two seconds causes six or seven; without it, thousands."""

CHANGES_MAX: Final = 4.0
"""The limit on up/down changes per broken link and cut: two, plus two for a busy machine."""

HINTS_MAX: Final = 3.0
"""The maximum hints per write: one for each primary. Retries must not create more."""

FLAPPING_CAUSES_NO_STORM: Final = Rule(
    "a flapping link does not cause a storm of reconnects, suspicions or hints", "cut"
)


@conclude_each_trial
def check_no_storm(trial: Trial) -> Iterator[Finding]:
    """Check that the nodes' dials, up/down changes and hints stay within what the cuts explain."""
    window = _flapping(trial)
    lasted_s = window.until_s - window.from_s
    links = len(trial.head.faults[0].targets)
    cuts = len(trial.head.faults)
    writes = sum(operation.is_write for operation in window.select(trial))
    dials, changes, hints = (
        counter_increase(trial, names, *window)
        for names in (("peer_dials_total",), PEER_STATUSES, HINTS_STORED)
    )
    if isinstance(dials, Unknown) or isinstance(changes, Unknown) or isinstance(hints, Unknown):
        reason = why_unknown(dials, changes, hints)
        yield FLAPPING_CAUSES_NO_STORM.judge(trial, unknown=reason)
        yield make_observation("{effect_of_the_cuts}", effect_of_the_cuts=Unknown(reason))
        return
    counts = {"dials": dials, "changes": changes, "hints": hints}
    limits = {
        "dials_max": DIALS_HZ_MAX * links * lasted_s,
        "changes_max": CHANGES_MAX * links * cuts,
        "hints_max": HINTS_MAX * writes,
    }
    holds = all(count <= limits[f"{name}_max"] for name, count in counts.items())
    unknown = (
        "" if dials and changes else "the nodes recorded no connection attempts or no suspicions"
    )
    yield FLAPPING_CAUSES_NO_STORM.judge(trial, cuts, counts | limits, holds=holds, unknown=unknown)
    yield from make_measurements(
        cuts=cuts,
        dials_for_each_broken_link_hz=dials / links / lasted_s,
        changes_between_up_and_down_for_each_link_and_cut=changes / links / cuts,
        hints_stored_for_each_write=hints / max(writes, 1),
        hints_stored_hz=hints / lasted_s,
    )
    afterwards = percent_answered(Window(window.until_s, trial.head.duration_s).select(trial))
    yield Measurement("answered_once_all_nodes_saw_each_other_again_percent", afterwards, 100, 1)
    during = requests_in(trial, whole_fault_window(trial))
    yield make_observation(
        "Links were {how} {cuts:time} in {lasted_s}, causing {dials:connection attempt},"
        " {changes:peer status change} and {hints:hint}. During the fault, {answered} requests"
        " succeeded.",
        how=PAST[CutKind(trial.head.cut)],
        lasted_s=lasted_s,
        answered=count_answered(during),
        answered_percent=percent_answered(during),
        **counts,
    )


def _flapping(trial: Trial) -> Window:
    """From the first cut until all nodes saw each other again after the last."""
    from_s = trial.head.faults[0].began.from_s
    healed_s = possible_fault_span(trial.head.faults[-1]).until_s
    return Window(from_s, all_nodes_up_since_s(trial, healed_s + _DIALLED_S) or healed_s)


def _flaps(kind: CutKind, rng: Random) -> Iterator[ScheduledFault]:
    at_s = 0.0
    while at_s < FLAPPING_S:
        lasts_s = rng.uniform(LEAST_S, MOST_S)
        yield ScheduledFault(split_in_halves(kind), at_s=at_s, lasts_s=lasts_s)
        at_s += _CHANGE_S + lasts_s + rng.uniform(LEAST_S, MOST_S)


class FlappingNetwork(Experiment):
    """The links between two halves of the cluster flap."""

    id = "E21"
    name = "flapping"
    hypothesis = (
        "A flapping link costs no more than its individual outages. A node reconnects to an"
        " unreachable peer with increasing backoff, marks it down and up once per outage, and"
        " stores one hint per undelivered write rather than per attempt."
    )
    faults = (
        f"For {FLAPPING_S:g} s, all links between n1 n2 and n3 n4 n5 are alternately cut and"
        f" healed, for {LEAST_S:g} to {MOST_S:g} s at a time."
    )
    must_hold = (
        f"There are at most {DIALS_HZ_MAX:g} connection attempts per second per broken link,"
        f" {CHANGES_MAX:g} peer status changes per link per outage, and {HINTS_MAX:g} hints per"
        " write. No acknowledged write is lost, siblings are exact, and replicas converge."
    )
    predicted = "Every request succeeds once the flapping stops."
    expect = (check_no_storm, measure_requests_by_phase)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=cut,
                title=f"links alternately {PAST[CutKind(cut)]} and healed",
                sides=SIDES,
                load=load_per_mode(MODES, Registers, 80, keys=60, read_fraction=0.5),
                faults=tuple(_flaps(CutKind(cut), Random(f"{seed} {cut}"))),
                after_s=AFTER_S,
            )
            for cut in cuts
        )
