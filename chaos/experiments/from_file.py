"""Builds an experiment from a file, generating any report text that the file does not provide."""

import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from string import ascii_uppercase
from typing import ClassVar, Final

import msgspec

from chaos.checkers.findings import Finding, Table, make_observation
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import TAIL_S, Window, detected_fault_window, fault_window
from chaos.checkers.rules import lost_writes
from chaos.checkers.rules.last_write_wins import find_lost_updates
from chaos.checkers.rules.staleness import check_reads_for_staleness, reads_in_window
from chaos.checkers.support.messages import join_words
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import select_by_conflict_mode
from chaos.clusters.cluster import OLD_DISKS_REFUSED
from chaos.experiments.experiment import Expectation, Experiment, conclude_each_trial
from chaos.experiments.file_format import ExperimentFile, FaultTable, Quorum
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.moves import check_rebalancing_ended, measure_requests_by_phase
from chaos.experiments.measurements.partitions import measure_stale_reads
from chaos.experiments.trial.plan import (
    PARTITIONS,
    LoadSpec,
    MembershipChange,
    TrialPlan,
    clients_for_sides,
)
from chaos.faults.fault import parse_groups
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.faults.schedule import KillTrigger, ScheduledFault
from chaos.report.words import percent
from chaos.workloads.counters import DataTypeUpdates
from chaos.workloads.deletes import Deletes
from chaos.workloads.multi_key import BulkReadsAndWrites, KeyLists, LongKeyLists
from chaos.workloads.redis_clients import RedisUseCases
from chaos.workloads.registers import Registers
from chaos.workloads.workload import Workload
from chaos.workloads.write_once import WriteOnce

_PREDICTABLE_KINDS: Final = frozenset({*kinds_in(FaultScope.CUT), "kill", "pause"})
_MEASURES: Final = {
    "refused": "requests are refused",
    "stale": "reads are stale",
    "lost": "acknowledged writes are lost",
}
_SUBJECTS: Final = {"refused": "request", "stale": "read", "lost": "acknowledged write"}
_WORKLOADS: Final[Mapping[str, Callable[..., Workload]]] = {
    "registers": Registers,
    "deletes": Deletes,
    "batches": BulkReadsAndWrites,
    "write-once": WriteOnce,
    "lists": KeyLists,
    "long-lists": partial(LongKeyLists, partitions=PARTITIONS),
    "updates": DataTypeUpdates,
    **{
        name: partial(RedisUseCases, name=name)
        for name in ("sessions", "counters", "locks", "leases")
    },
}

OLD_DISK: Final = Rule("a node does not run on an old disk")


class FileExperiment(Experiment):
    """An experiment from a TOML file. It has one trial, or one for each way to cut links.

    If all faults begin and end together, and are splits, cuts, kills or pauses, their duration
    counts from when the nodes have noticed them.

    Attributes:
        path: the file's path, as the user gave it; "" for a file of the catalogue.
        text: the file's content, which is saved with each run.
    """

    must_hold = (
        "Buckets with siblings lose no acknowledged write, no deleted value comes back, and"
        " replicas converge."
    )
    file: ClassVar[ExperimentFile]
    path: ClassVar[str]
    text: ClassVar[str]

    @property
    def command(self) -> str:
        return f"dynamo chaos run {shlex.quote(self.path or self.name)}"

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        if self.file.each_cut:
            return tuple(self._plan(cut, f"links {PAST[CutKind(cut)]}", cut) for cut in cuts)
        title = "; ".join(str(self.file.make_fault(timed)) for timed in self.file.faults)
        return (self._plan("faults", title, preferred_cut(cuts)),)

    def _plan(self, name: str, title: str, how: str) -> TrialPlan:
        file, members = self.file, self.file.members
        specs = [file.make_fault(timed) for timed in file.faults]
        splits = [fault.groups for fault in specs if fault.kind == "split"] or [(file.names,)]
        groups = [*map(tuple, parse_groups(file.clients, file.names) or splits[0])]
        sides = dict(zip(ascii_uppercase if groups[1:] else ["all"], groups, strict=False))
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
                {s: [n for n in of if n not in down] or of for s, of in sides.items()}
            ),
            node=msgspec.to_builtins(file.settings),
            load=[
                LoadSpec(
                    workload=_WORKLOADS[one.workload],
                    mode=quorum.mode,
                    rate_hz=one.rate_hz,
                    options=one.options,
                )
                for quorum in file.quorums
                for one in quorum.load or [file.load]
            ],
            faults=[
                ScheduledFault(
                    replace(fault, how=fault.how or how)
                    if fault.scope is FaultScope.CUT
                    else fault,
                    timed.lasts_s,
                    at_s=timed.at_s,
                    after_detection=_is_noticeable(file),
                    trigger=KillTrigger[timed.trigger.upper()],
                )
                for timed, fault in zip(file.faults, specs, strict=True)
            ],
            change=change if _changes_members(file) else None,
            calm_s=file.before_s,
            after_s=file.after_s,
        )


def build_experiment(
    file: ExperimentFile, *, name: str, number: str = "", path: str = "", text: str = ""
) -> FileExperiment:
    """Build the experiment that a validated file describes."""
    faults = [file.make_fault(timed) for timed in file.faults]
    expected = [
        _expectation(one, measure) for one in file.quorums for measure in one.expect.ranges()
    ]
    is_predictable = _is_noticeable(file) and not _changes_members(file)
    expectations: dict[Expectation, object] = {
        conclude_each_trial(partial(_as_expected, quorums=file.quorums)): "costs" in file.report
        or expected,
        check_predicted_availability: "availability" in file.report and is_predictable,
        measure_stale_reads: "stale-reads" in file.report and is_predictable,
        check_rebalancing_ended: _changes_members(file),
        measure_requests_by_phase: "phases" in file.report and not _changes_members(file),
    }
    made = {
        "id": number or name,
        "name": name,
        "title": "; ".join(dict.fromkeys(fault.sentence for fault in faults)),
        "hypothesis": " ".join(f"W{one[1:]}." for one in expected) or "The file expects nothing.",
        "faults": " ".join(
            [*(_caption(file, one) for one in file.faults), *_describe_change(file)]
        ),
        "expect": [expectation for expectation, is_wanted in expectations.items() if is_wanted],
        "safety": [],
    }
    if any(fault.kind == "old-disk" for fault in faults):
        made["safety"] = [check_old_disk_refused]
    if check_predicted_availability in made["expect"]:
        made["predicted"] = "Which requests are answered follows from where their keys are."
    given = ("title", "hypothesis", "must_hold", "predicted", "meets")
    made |= {key: getattr(file, key) for key in given if getattr(file, key)}
    fields = {**made, "file": file, "path": path, "text": text}
    experiment: FileExperiment = type("FromFile", (FileExperiment,), fields)()
    return experiment


def check_old_disk_refused(trial: Trial) -> RuleOutcome:
    """Check that a node that was started on an old snapshot of its disk refused to run."""
    refusals = trial.head.figures.get(OLD_DISKS_REFUSED)
    remark = "no other node was in reach to tell it" if refusals is None else ""
    return OLD_DISK.judge(trial, numbers={"refusals": refusals}, holds=refusals != 0, remark=remark)


def _changes_members(file: ExperimentFile) -> bool:
    return bool(file.members.joining or file.members.leaving)


def _describe_change(file: ExperimentFile) -> list[str]:
    changes = {"join": file.names[len(file.member_names) :], "leave": file.members.leaving}
    when = "Just before the faults" if file.members.before_faults else "Meanwhile"
    clauses = [f"{join_words(nodes)} {verb}" for verb, nodes in changes.items() if nodes]
    return [f"{when}, an operator lets {join_words(clauses)}."] if clauses else []


def _caption(file: ExperimentFile, timed: FaultTable) -> str:
    after = f"After {timed.at_s:g} s, for" if timed.at_s else "For"
    lasts = f"{timed.lasts_s:g} s" if timed.lasts_s else "a moment"
    trigger = KillTrigger[timed.trigger.upper()]
    return f"{after} {lasts}, {file.make_fault(timed).sentence}{trigger}."


def _is_noticeable(file: ExperimentFile) -> bool:
    times = {(timed.at_s, timed.lasts_s) for timed in file.faults}
    faults = [file.make_fault(timed) for timed in file.faults]
    hows = {fault.how for fault in faults if fault.scope is FaultScope.CUT}
    return len(times) == 1 >= len(hows) and all(one.kind in _PREDICTABLE_KINDS for one in faults)


def _expectation(quorum: Quorum, measure: str) -> str:
    least, most = quorum.expect.ranges()[measure]
    share = f"at least {least:g}" if most == 100 else f"{least:g} to {most:g}"
    share = share if least else f"at most {most:g}"
    return f"with {quorum.mode.name}, {share} % of {_MEASURES[measure]}"


def _as_expected(trial: Trial, quorums: Sequence[Quorum]) -> Iterator[Finding]:
    """Report the cost of the whole fault, and check the file's expectations after detection."""
    faulty = fault_window(trial)
    assert faulty is not None
    checked = detected_fault_window(trial) or faulty
    checked = checked._replace(until_s=max(checked.until_s - TAIL_S, sum(checked) / 2))
    whole = checked._replace(from_s=faulty.from_s)
    results = {window: _measured(trial, window, quorums) for window in {checked, whole}}
    for quorum, outcomes, overall in zip(quorums, results[checked], results[whole], strict=True):
        shares = {f"{name}_percent": _flagged_percent(flags) for name, flags in outcomes.items()}
        shares |= {f"whole_fault_{n}_percent": _flagged_percent(overall[n]) for n in overall}
        clauses = [f"{{whole_fault_{n}_percent}} of {_MEASURES[n]}" for n in overall if overall[n]]
        if clauses:
            yield make_observation(
                f"With {{mode}}, {join_words(clauses)}.", mode=quorum.mode.name, **shares
            )
        for name, (least, most) in quorum.expect.ranges().items():
            rule = Rule(_expectation(quorum, name), _SUBJECTS[name], needs_cases=True)
            count, share = len(outcomes[name]), shares[f"{name}_percent"]
            holds = share is None or least <= share <= most
            remark = "counted after detection" if checked != whole and name != "lost" else ""
            yield rule.judge(trial, count, {f"{name}_percent": share}, holds=holds, remark=remark)
    yield _tabulate_costs("What the faults cost", checked, quorums, results[checked])
    if checked != whole:
        title = "What the faults cost, including the time before detection"
        yield _tabulate_costs(title, whole, quorums, results[whole])


def _flagged_percent(flags: Sequence[bool]) -> float | None:
    return percent(sum(flags), len(flags))


def _tabulate_costs(
    title: str, window: Window, quorums: Sequence[Quorum], results: list[dict[str, list[bool]]]
) -> Table:
    return Table(
        title,
        f"Requests and answered reads from {window.description}, and the acknowledged writes of"
        " the whole trial.",
        [
            {"mode": quorum.mode.name}
            | {name: (_flagged_percent(flags), len(flags)) for name, flags in outcomes.items()}
            for quorum, outcomes in zip(quorums, results, strict=True)
        ],
        "{} % of {}",
    )


def _measured(
    trial: Trial, window: Window, quorums: Sequence[Quorum]
) -> list[dict[str, list[bool]]]:
    """For each quorum setting, flags that mark failed requests, stale reads and lost writes."""
    values = select_by_conflict_mode(trial, Conflicts.SIBLINGS, Conflicts.LWW).operations
    reads = reads_in_window(check_reads_for_staleness(values, trial.head.modes), *window)
    lost = lost_writes.find_lost_writes(trial).union(*find_lost_updates(trial).lost_by_key.values())
    acked = acknowledged_writes(values)
    return [
        {
            "refused": [not op.is_answered for op in window.select(trial) if op.mode == mode],
            "stale": [read.is_stale for read in reads if read.mode == mode],
            "lost": [op.index in lost for op in acked if op.mode == mode],
        }
        for mode in (quorum.mode.name for quorum in quorums)
    ]
