"""Builds an experiment from a file, generating any report text that the file does not provide."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from string import ascii_uppercase
from typing import ClassVar, Final

import msgspec

from chaos.checkers.findings import Findings, collect_findings
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.checkers.support.messages import join_words
from chaos.clusters.cluster import OLD_DISKS_REFUSED
from chaos.experiments.experiment import Expectation, Experiment
from chaos.experiments.file_format import ExperimentFile, FaultTable, Load, Quorum
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.costs import describe_expectation, measure_costs
from chaos.experiments.measurements.impact import measure_impact_map
from chaos.experiments.measurements.moves import check_rebalancing_ended, measure_requests_by_phase
from chaos.experiments.measurements.partitions import measure_stale_reads
from chaos.experiments.trial.plan import (
    AROUND_S,
    MAJORITY,
    MINORITY,
    PARTITIONS,
    LoadSpec,
    MembershipChange,
    TrialPlan,
    clients_for_sides,
)
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.faults.schedule import KillTrigger
from chaos.faults.switches import ScheduledSwitches, describe_switches
from chaos.report.cap_table import QUIET
from chaos.workloads.counters import DataTypeUpdates
from chaos.workloads.deletes import Deletes
from chaos.workloads.multi_key import BulkReadsAndWrites, KeyLists, LongKeyLists
from chaos.workloads.redis_clients import RedisUseCases
from chaos.workloads.registers import Registers
from chaos.workloads.serial_updates import PreloadedUpdates, ProportionalUpdates
from chaos.workloads.transfers import make_atomic_transfers
from chaos.workloads.workload import Workload
from chaos.workloads.write_once import WriteOnce

_PREDICTABLE_KINDS: Final = frozenset({*kinds_in(FaultScope.CUT), "kill", "pause"})
_WORKLOADS: Final[Mapping[str, Callable[..., Workload]]] = {
    "registers": Registers,
    "serial-updates": PreloadedUpdates,
    "deletes": Deletes,
    "batches": BulkReadsAndWrites,
    "write-once": WriteOnce,
    "lists": KeyLists,
    "long-lists": partial(LongKeyLists, partitions=PARTITIONS),
    "updates": DataTypeUpdates,
    "transfers": make_atomic_transfers,
    **{
        name: partial(RedisUseCases, name=name)
        for name in ("sessions", "counters", "locks", "leases")
    },
}

BASELINE: Final = "no-faults"
"""The name of the trial that runs the same load without faults."""

ROLLED_BACK_DISK_IS_REJECTED: Final = Rule("a node refuses to run on a rolled-back disk", "trial")


class FileExperiment(Experiment):
    """An experiment from a TOML file. It has one trial, or one for each way to cut links.

    If the file reports costs, a baseline trial follows, with the same load and no faults.

    If all faults begin and end together, and are splits, cuts, kills or pauses, their duration
    counts from when the nodes have noticed them.

    Attributes:
        path: the file's path, as the user gave it; "" for a file of the catalogue.
        text: the file's content, which is saved with each run.
    """

    must_hold = (
        "Buckets with siblings do not lose acknowledged writes, no deleted value is resurrected,"
        " and replicas converge."
    )
    file: ClassVar[ExperimentFile]
    path: ClassVar[str]
    text: ClassVar[str]

    @property
    def command(self) -> str:
        return f"dynamo chaos run {shlex.quote(self.path or self.name)}"

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        if self.file.each_cut:
            plans = tuple(self._plan(cut, f"links {PAST[CutKind(cut)]}", cut, seed) for cut in cuts)
        else:
            title = "; ".join(str(self.file.make_fault(timed)) for timed in self.file.faults)
            name = "partition" if MINORITY in _name_sides(self.file) else "faults"
            plans = (self._plan(name, title, preferred_cut(cuts), seed),)
        return (*plans, _plan_baseline(plans[0])) if "costs" in self.file.report else plans

    def conclude(self, recording: Recording) -> Findings:
        trials = [trial for trial in recording.trials if trial.name != BASELINE]
        baseline = next((trial for trial in recording.trials if trial.name == BASELINE), None)
        quorums = self.file.quorums
        found = []
        if "costs" in self.file.report or any(quorum.expect.ranges() for quorum in quorums):
            found = [collect_findings(measure_costs(t, quorums, baseline), t.name) for t in trials]
        found += [expectation(trials) for expectation in self.expect]
        if self.path:
            found += [_map_costs(trial) for trial in recording.trials]
        return collect_findings(found)

    def _plan(self, name: str, title: str, how: str, seed: int) -> TrialPlan:
        file = self.file
        members = self.file.members
        specs = [file.make_fault(timed) for timed in file.faults]
        sides = _name_sides(file)
        # An application's clients would fail over. The lab's clients do not, so they avoid the
        # nodes that will be killed or paused, or leave.
        down = {
            node for fault in specs if fault.scope is FaultScope.PROCESS for node in fault.nodes
        }
        down = set() if file.clients else down.union(members.leaving)
        change = MembershipChange(
            through=members.through,
            join=file.names[len(file.member_names) :],
            leave=members.leaving,
            is_first=members.before_faults,
        )
        return TrialPlan(
            name=name,
            title=title,
            nodes=file.names,
            sides=sides,
            clients=clients_for_sides(
                {
                    s: [n for n in members if n not in down] or members
                    for s, members in sides.items()
                }
            ),
            node=msgspec.to_builtins(msgspec.structs.replace(file.settings, hinted_handoff=True)),
            switches=_schedule_switches(file),
            load=[
                _plan_load(load, quorum, sides, seed)
                for quorum in file.quorums
                for load in file.loads_of(quorum)
            ],
            faults=[
                replace(
                    scheduled,
                    fault=replace(scheduled.fault, how=scheduled.fault.how or how)
                    if scheduled.fault.scope is FaultScope.CUT
                    else scheduled.fault,
                    after_detection=_is_noticeable(file),
                )
                for timed in file.faults
                for scheduled in file.schedule_fault(timed)
            ],
            change=change if _changes_members(file) else None,
            calm_s=file.before_s,
            after_s=file.after_s,
            light_sampling=MINORITY in sides,  # most of the preloaded keys are not used
        )


def _name_sides(file: ExperimentFile) -> dict[str, tuple[str, ...]]:
    groups = file.client_groups
    loads = [load for quorum in file.quorums for load in file.loads_of(quorum)]
    if any(load.placement != "any" for load in loads):
        return dict(zip((MINORITY, MAJORITY), sorted(groups, key=len), strict=True))
    return dict(zip(ascii_uppercase if groups[1:] else ["all"], groups, strict=False))


def _plan_load(
    load: Load, quorum: Quorum, sides: Mapping[str, tuple[str, ...]], seed: int
) -> LoadSpec:
    """Plan a load. Selected keys have the same primaries and requests for every quorum."""
    options = load.options
    is_selected = options.pop("placement", "any") != "any"
    if is_selected:
        options["minority"] = sides[MINORITY]
    is_proportional = load.placement == "proportional"
    return LoadSpec(
        workload=ProportionalUpdates if is_proportional else _WORKLOADS[load.workload],
        mode=quorum.mode,
        rate_hz=load.rate_hz,
        options=options,
        seed=str(seed) if is_selected else "",
    )


def _map_costs(trial: Trial) -> Findings:
    fault = QUIET if trial.name == BASELINE else trial.head.title
    return Findings(impact_map=tuple(measure_impact_map(trial, fault)))


def _plan_baseline(plan: TrialPlan) -> TrialPlan:
    """A trial with the same clients and load as `plan`, and of the same length, without faults."""
    return replace(
        plan,
        name=BASELINE,
        title="baseline without faults",
        cut="",
        faults=(),
        switches=(),
        change=None,
        calm_s=plan.expected_s - AROUND_S,
    )


def build_experiment(
    file: ExperimentFile, *, name: str, number: str = "", path: str = "", text: str = ""
) -> FileExperiment:
    """Build the experiment that a validated file describes."""
    faults = [file.make_fault(timed) for timed in file.faults]
    expected = [
        describe_expectation(quorum, cost)
        for quorum in file.quorums
        for cost in quorum.expect.ranges()
    ]
    is_predictable = _is_noticeable(file) and not _changes_members(file)
    expectations: dict[Expectation, object] = {
        check_predicted_availability: "availability" in file.report and is_predictable,
        measure_stale_reads: "stale-reads" in file.report and is_predictable,
        check_rebalancing_ended: _changes_members(file),
        measure_requests_by_phase: "phases" in file.report and not _changes_members(file),
    }
    made = {
        "id": number or name,
        "name": name,
        "title": "; ".join(dict.fromkeys(fault.sentence for fault in faults)),
        "hypothesis": " ".join(f"W{expectation[1:]}." for expectation in expected)
        or "The file has no expectations.",
        "faults": " ".join(
            [
                *(_caption(file, fault) for fault in file.faults),
                *_describe_change(file),
                *_describe_switches(file),
            ]
        ),
        "expect": [expectation for expectation, is_wanted in expectations.items() if is_wanted],
        "safety": [],
        "calm_trials": frozenset({BASELINE} if "costs" in file.report else ()),
    }
    if any(fault.kind == "old-disk" for fault in faults):
        made["safety"] = [check_old_disk_refused]
    made["footnote"] = _describe_selected_keys(file)
    if check_predicted_availability in made["expect"]:
        made["predicted"] = "The placement of each key determines which requests succeed."
    given = ("title", "hypothesis", "must_hold", "predicted", "meets")
    made |= {key: getattr(file, key) for key in given if getattr(file, key)}
    fields = {**made, "file": file, "path": path, "text": text}
    experiment: FileExperiment = type("FromFile", (FileExperiment,), fields)()
    return experiment


def check_old_disk_refused(trial: Trial) -> RuleOutcome:
    """Check that a node that was started on an old snapshot of its disk refused to run."""
    refusals = trial.head.figures.get(OLD_DISKS_REFUSED)
    is_untested = refusals is None and trial.name != BASELINE
    remark = "no peer was reachable to detect the old disk" if is_untested else ""
    return ROLLED_BACK_DISK_IS_REJECTED.judge(
        trial, int(refusals is not None), {"refusals": refusals}, holds=refusals != 0, remark=remark
    )


def _describe_selected_keys(file: ExperimentFile) -> str:
    loads = [load for quorum in file.quorums for load in file.loads_of(quorum)]
    notes = []
    if any(load.placement == MINORITY for load in loads):
        notes.append(
            "Keys are selected to have most primaries on the majority side. With ordinary keys,"
            " strict requests fail on both sides."
        )
    if any(load.workload == "long-lists" for load in loads):
        notes.append("The keys of long lists are selected from one ring partition.")
    return " ".join(notes)


def _changes_members(file: ExperimentFile) -> bool:
    return bool(file.members.joining or file.members.leaving)


def _describe_change(file: ExperimentFile) -> list[str]:
    changes = {"join": file.names[len(file.member_names) :], "leave": file.members.leaving}
    when = "Just before the faults" if file.members.before_faults else "Meanwhile"
    clauses = [f"{join_words(nodes)} {verb}" for verb, nodes in changes.items() if nodes]
    return [f"{when}, an operator lets {join_words(clauses)}."] if clauses else []


def _schedule_switches(file: ExperimentFile) -> list[ScheduledSwitches]:
    """The file's switches in chronological order.

    The setting `hinted_handoff` becomes a switch too, since no hint may remain after a trial.
    """
    switches = [table.scheduled for table in file.switches]
    if not file.settings.hinted_handoff:
        switches.insert(0, ScheduledSwitches(0, {"hinted_handoff": False}))
    return sorted(switches, key=lambda switch: switch.at_s)


def _describe_switches(file: ExperimentFile) -> list[str]:
    lines = [
        f"At {at_s:g} s, {describe_switches(switches)}."
        for at_s, switches in _schedule_switches(file)
    ]
    return [*lines, "All repair mechanisms are enabled when the load ends."] if lines else []


def _caption(file: ExperimentFile, timed: FaultTable) -> str:
    after = f"After {timed.at_s:g} s, for" if timed.at_s else "For"
    lasts = f"{timed.lasts_s:g} s" if timed.lasts_s else "a moment"
    period = f"{after} {lasts}"
    if _is_noticeable(file):
        until = f"After {timed.at_s:g} s, until" if timed.at_s else "Until"
        period = f"{until} {lasts} after detection"
    trigger = KillTrigger[timed.trigger.upper()]
    caption = f"{period}, {file.make_fault(timed).occurrence.sentence}{trigger}."
    if timed.every_s:
        caption += f" This happens {timed.times} times, once every {timed.every_s:g} s."
    return caption


def _is_noticeable(file: ExperimentFile) -> bool:
    times = {(timed.at_s, timed.lasts_s) for timed in file.faults}
    faults = [file.make_fault(timed) for timed in file.faults]
    hows = {fault.how for fault in faults if fault.scope is FaultScope.CUT}
    return len(times) == 1 >= len(hows) and all(
        fault.kind in _PREDICTABLE_KINDS and not fault.every_s for fault in faults
    )
