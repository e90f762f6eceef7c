"""Experiment M: every quorum mode under every fault. It yields the chart called the CAP map.

Failed requests and stale reads are counted on registers (keys that each write overwrites), once for
each quorum setting, since conflict resolution does not affect them. Lost writes are counted on sets
that clients add to, because overwriting a register is intended and is not a loss.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import groupby
from math import ceil
from typing import ClassVar, Final, NamedTuple

from msgspec.structs import replace

from chaos.checkers.findings import CapMapPoint, Findings, make_observation
from chaos.checkers.outcomes import RuleOutcome
from chaos.checkers.recordings.modes import BUCKET_TYPES, CONSISTENT, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.checkers.recordings.windows import (
    TAIL_S,
    fault_free_window,
    steady_fault_window,
    whole_fault_window,
)
from chaos.checkers.rules.coverage import HINT, SIBLINGS, UNMET
from chaos.checkers.rules.staleness import check_reads_for_staleness
from chaos.checkers.support.uncertainty import estimate_proportion
from chaos.experiments.catalogue.halves import SIDES, split_in_halves
from chaos.experiments.chosen_quorums import ChosenQuorums
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements import additions
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.impact import add_conflicts_and_convergence, interval_of
from chaos.experiments.measurements.latency import measure_latency
from chaos.experiments.trial.plan import NODES, ClientPlan, LoadSpec, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind, preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.report.cap_table import QUIET as NO_FAULT
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd
from chaos.workloads.workload import PRELOAD

MODES: Final = tuple(
    ConsistencyMode(r=r, w=w, sloppy=sloppy, conflicts=conflicts, pr=primaries, pw=primaries)
    for r, w, sloppy, primaries in (
        (1, 1, True, 0),
        (2, 2, True, 0),
        (2, 2, True, 2),
        (1, 1, False, 0),
        (2, 2, False, 0),
        (1, 3, False, 0),
        (3, 1, False, 0),
        (3, 3, False, 0),
    )
    for conflicts in (Conflicts.SIBLINGS, Conflicts.LWW)
)

REGISTERS = "registers"
SETS = "set-add"

_Case = tuple[Hashable, bool]
"""A key, and whether one request for it failed, was stale or was lost, whichever is counted."""

CALM: Final = "calm"
"""The trial without a fault."""

_DOWN: Final = "n3"
_OTHERS: Final = {"others": tuple(node for node in NODES if node != _DOWN)}


class FaultScenario(NamedTuple):
    """The fault of one trial, and its `title` in the CAP map chart.

    Each client sends requests only to a node on its own side.
    """

    title: str
    sides: Mapping[str, tuple[str, ...]]
    fault: Fault | None = None


SCENARIOS: Final[Mapping[str, FaultScenario]] = {
    CALM: FaultScenario(NO_FAULT, {"all": NODES}),
    "split": FaultScenario("network partition 2 | 3", SIDES, split_in_halves("")),
    "isolation": FaultScenario(
        "isolation 1 | 4", {"alone": NODES[:1], "rest": NODES[1:]}, Fault.of("split", NODES[0])
    ),
    "ring": FaultScenario("ring of majorities", {"all": NODES}, Fault.of("ring", NODES)),
    "kill": FaultScenario("one node killed", _OTHERS, Fault.of("kill", _DOWN)),
    "pause": FaultScenario("one node paused", _OTHERS, Fault.of("pause", _DOWN)),
}

FAULTS: Final = tuple(name for name in SCENARIOS if name != CALM)


class _Size(NamedTuple):
    """How many registers and sets each mode uses.

    The request rate per key is the same for every size, so the results are comparable.
    """

    registers: int
    sets: int


_FULL = _Size(registers=32, sets=16)
_LIGHT = _Size(registers=16, sets=8)

_KEY_RATE_HZ: Final = 0.25
_FAULT_FREE_S: Final = 1.5
_FAULT_S: Final = 15.0

_ROUNDS_PER_BASELINE: Final = 4
"""One fault-free trial runs for this many rounds. Its results are near 0%, so they vary less."""

_SLOW_HEARTBEATS: Final = {"heartbeat_interval_s": 0.4, "gossip_interval_s": 0.4}
"""Node settings with longer heartbeat and gossip intervals. The nodes then use less CPU, and are
slower to suspect each other when the machine is busy."""


def _load(size: _Size, seed: str, chosen: ChosenQuorums | None) -> tuple[LoadSpec, ...]:
    """The load for all modes: the same requests at the same times, for keys in equal partitions."""
    set_modes = chosen.modes if chosen else (*MODES, CONSISTENT)
    register_modes = set_modes
    if chosen is None:  # each mode with last write wins shares its row with one that keeps siblings
        register_modes = tuple(mode for mode in set_modes if mode.conflicts is not Conflicts.LWW)
    return tuple(
        dataclasses.replace(flow, seed=f"{seed} {name}")
        for modes, workload, name, keys in (
            (register_modes, Registers, REGISTERS, size.registers),
            (set_modes, SetAdd, SETS, size.sets),
        )
        for flow in load_per_mode(modes, workload, _KEY_RATE_HZ * keys, at_random=True, keys=keys)
    )


def measure_cap_map_points(
    trials: Sequence[Trial], fault: str, *, whole_fault: bool = False
) -> Iterator[CapMapPoint]:
    """Yield each mode's percentages of failed requests, stale reads and lost writes.

    Requests count from the start of the fault with `whole_fault`, and otherwise from its detection.
    Lost writes count over the whole trial, and conflicts among the reads of registers and sets.
    To keep the modes comparable, a read that only lacks a concurrent sibling is not stale.
    """
    window_of = whole_fault_window if whole_fault else steady_fault_window
    unanswered, stale, lost = (defaultdict[str, list[_Case]](list) for _ in range(3))
    for number, trial in enumerate(trials):
        calm = fault_free_window(trial)
        window = window_of(trial) or calm._replace(until_s=calm.until_s - TAIL_S)
        checks = check_reads_for_staleness(trial.operations, trial.head.modes, alike=True)
        is_stale = {read.operation: read.is_stale for read in checks}
        for op in window.select(select_workloads(trial, REGISTERS)):
            if op.note != PRELOAD:
                unanswered[op.mode].append(((number, op.key), not op.is_answered))
            if op.index in is_stale:
                stale[op.mode].append(((number, op.key), is_stale[op.index]))
        for mode in trial.head.modes:
            lost[mode.name] += [((number, key), hit) for key, hit in _additions(trial, mode)]
    for mode in trials[0].head.modes:
        asked = unanswered[mode.name]
        added = lost[mode.name]
        refusals = estimate_proportion(asked)
        losses = estimate_proportion(added)
        staleness = estimate_proportion(stale[mode.name])
        if asked or added:
            point = CapMapPoint(
                mode=mode.name,
                fault=fault,
                unavailable=refusals.percent if asked else None,
                stale=staleness.percent if stale[mode.name] else None,
                lost=losses.percent if added else None,
                requests=len(asked),
                keys=len({key for key, _ in asked}),
                additions=len(added),
                unavailable_interval=refusals.interval if asked else None,
                stale_interval=interval_of(staleness, is_promised=mode.has_overlapping_quorums)
                if stale[mode.name]
                else None,
                lost_interval=interval_of(losses, is_promised=mode.conflicts is not Conflicts.LWW)
                if added
                else None,
            )
            yield add_conflicts_and_convergence(point, trials)


def _additions(trial: Trial, mode: ConsistencyMode) -> Iterator[_Case]:
    """Yield (set, whether lost) for each acknowledged set addition."""
    outcomes = additions.outcomes_of_sets(select_workloads(trial, SETS), mode)
    for number, outcome in enumerate(outcomes):
        yield from ((number, element in outcome.lost) for element in sorted(outcome.acknowledged))


def select_workloads(trial: Trial, *workloads: str) -> Trial:
    """A trial without the operations of other workloads."""
    own = tuple(op for op in trial.operations if op.workload in workloads)
    return replace(trial, operations=own)


def check_set_additions(trial: Trial) -> RuleOutcome:
    """Check that sets with siblings lose no acknowledged addition."""
    return additions.check_no_addition_lost(select_workloads(trial, SETS))


def _check_any_set_additions(trial: Trial) -> RuleOutcome:
    """Like `check_set_additions`, but skipped if every mode uses last write wins."""
    if all(mode.conflicts is Conflicts.LWW for mode in trial.head.modes):
        return additions.NO_ADDITION_IS_LOST._replace(needs_cases=False).judge(trial, 0)
    return check_set_additions(trial)


class Matrix(Experiment):
    """The cost of each quorum setting under each fault."""

    id = "M"
    name = "matrix"
    hypothesis = (
        "During a network partition, every mode either fails requests or allows stale reads and"
        " conflicting writes. The trade-off depends on R, W, whether the quorum is strict or"
        " sloppy, and how conflicts are resolved."
    )
    faults = (
        "Each selected fault has its own trials: n1 n2 | n3 n4 n5; n1 | the rest; each node reaches"
        f" only its two neighbours; {_DOWN} killed; {_DOWN} paused. Each running node has a client."
    )
    must_hold = (
        "Modes that keep siblings do not lose acknowledged additions under any fault. Strict"
        " reads with R + W > N are never stale. The keys of the consistent bucket are"
        " linearizable."
    )
    meets: ClassVar[Sequence[str]] = (SIBLINGS, HINT, UNMET)
    predicted = (
        "A request succeeds if its coordinator can reach R or W of the key's primaries (strict), or"
        " that many nodes of any kind (sloppy)."
    )
    calm_trials = frozenset({CALM})
    safety = (check_set_additions,)

    def __init__(
        self,
        faults: Sequence[str] = FAULTS,
        *,
        light: bool = False,
        calm: bool = True,
        rounds: int = 1,
        chosen: ChosenQuorums | None = None,
    ) -> None:
        """Plan `rounds` trials for each fault, each with other keys and requests.

        `light` uses half the keys, and `calm` adds trials without a fault. `chosen` replaces the
        built-in modes.
        """
        self.chosen = chosen
        self._rounds = rounds
        self._has_fault_free_trial = calm
        self._is_light = light
        self._faults = tuple(fault for fault in FAULTS if fault in faults)

    @property
    def command(self) -> str:
        chosen = "" if self._faults == FAULTS else "".join(f" --fault {f}" for f in self._faults)
        if self._rounds > 1:
            chosen += f" --rounds {self._rounds}"
        if self._is_light:
            chosen += " --light"
        if self.chosen:
            chosen += f" {self.chosen.options}"
        return f"dynamo chaos matrix{chosen}"

    def is_fault_free(self, trial_name: str) -> bool:
        return super().is_fault_free(trial_name.partition("-")[0])  # without the round's number

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        kind = CutKind(preferred_cut(cuts))  # all three kinds of cut would triple the run
        names = (CALM, *self._faults) if self._has_fault_free_trial else self._faults
        size = _LIGHT if self._is_light else _FULL
        rounds = dict.fromkeys(names, self._rounds) | {
            CALM: ceil(self._rounds / _ROUNDS_PER_BASELINE)
        }
        plans = tuple(
            _plan(name + suffix, SCENARIOS[name], kind, _load(size, f"{seed}{suffix}", self.chosen))
            for name in names
            for suffix in ("", *(f"-{number + 1}" for number in range(1, rounds[name])))
        )
        if self.chosen is None:
            return plans
        cluster = {"bucket_types": {**BUCKET_TYPES, **self.chosen.bucket_types}}
        return tuple(dataclasses.replace(plan, cluster=cluster) for plan in plans)

    def conclude(self, recording: Recording) -> Findings:
        trials = recording.trials
        by_fault = groupby(trials, lambda trial: SCENARIOS[trial.name.partition("-")[0]].title)
        detected = list[CapMapPoint]()
        whole = list[CapMapPoint]()
        for title, group in by_fault:
            rounds = list(group)
            detected += measure_cap_map_points(rounds, title)
            whole += measure_cap_map_points(rounds, title, whole_fault=True)
        answered = check_predicted_availability(trials, workload=REGISTERS)
        omissions = self.chosen.describe_omissions() if self.chosen else []
        return replace(
            answered,
            observations=(make_observation("{cap}"), *omissions),
            cap=tuple(detected),
            cap_whole_fault=tuple(whole),
            latency=tuple(measure_latency(trials, REGISTERS)),
        )


class ChosenMatrix(Matrix):
    """The matrix for a user's own settings, which need not lead to siblings, hints or failures."""

    meets = ()
    safety = (_check_any_set_additions,)


def _plan(name: str, hardship: FaultScenario, kind: CutKind, load: Sequence[LoadSpec]) -> TrialPlan:
    fault = hardship.fault
    if fault and fault.is_link_fault:
        fault = dataclasses.replace(fault, how=kind)
    return TrialPlan(
        name=name,
        title=hardship.title,
        sides=hardship.sides,
        clients=[
            ClientPlan(name=f"at-{node}", side=side, nodes=(node,))
            for side, nodes in hardship.sides.items()
            for node in nodes
        ],
        node=_SLOW_HEARTBEATS,
        load=load,
        calm_s=_FAULT_FREE_S if fault else _FAULT_S,
        faults=() if fault is None else (schedule_after_detection(fault, _FAULT_S),),
        light_sampling=True,
    )
