"""Builds an experiment from a user's file. The texts of its report are generated from the file."""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import replace
from string import ascii_uppercase
from typing import ClassVar, Final

from chaos.checkers.findings import Finding, Findings, Table, collect_findings, observe
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.recording import Outcome, Recording, Trial
from chaos.checkers.recordings.windows import Window, broken, noticed
from chaos.checkers.rules import lost_writes
from chaos.checkers.rules.last_write_wins import lost_updates
from chaos.checkers.rules.staleness import read_checks, within
from chaos.checkers.support.messages import listed
from chaos.experiments.experiment import Experiment
from chaos.experiments.file_format import ExperimentFile, FaultTable, Quorum
from chaos.experiments.measurements.availability import TAIL_S, as_the_ring_says
from chaos.experiments.trial.plan import TrialPlan, crew, in_each
from chaos.faults.kinds import Scope, kinds_in
from chaos.faults.links import preferred
from chaos.faults.schedule import ScheduledFault
from chaos.report.words import percent
from chaos.workloads.registers import Registers

_PREDICTABLE_KINDS: Final = frozenset({*kinds_in(Scope.CUT), "kill", "pause"})
_MEASURES: Final = {
    "refused": "requests are refused",
    "stale": "reads are stale",
    "lost": "acknowledged writes are lost",
}
_SUBJECTS: Final = {"refused": "request", "stale": "read", "lost": "acknowledged write"}


class FromFile(Experiment):
    """One trial with the faults and quorums of a file.

    If all faults begin and end together, and are splits, cuts, kills or pauses, their duration
    counts from when the nodes have noticed them.

    Attributes:
        path: the file's path, as the user gave it.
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
        return f"dynamo chaos run {shlex.quote(self.path)}"

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        file, load = self.file, self.file.load
        specs = [file.spec(timed) for timed in file.faults]
        splits = [fault for fault in specs if fault.kind == "split"]
        sides = dict(zip(ascii_uppercase, splits[0].groups, strict=False)) if splits else {}
        sides = sides or {"all": file.names}
        # An application's clients would fail over. The lab's clients do not, so they avoid the
        # nodes that will be killed or paused.
        down = {node for fault in specs if fault.scope is Scope.PROCESS for node in fault.nodes}
        clients = crew({side: [n for n in of if n not in down] or of for side, of in sides.items()})
        how = preferred(cuts)
        modes = [quorum.mode for quorum in file.quorums]
        plan = TrialPlan(
            name="faults",
            title="; ".join(map(str, specs)),
            nodes=file.names,
            sides=sides,
            clients=clients,
            load=in_each(
                modes, Registers, load.rate_hz, keys=load.keys, read_fraction=load.read_fraction
            ),
            faults=[
                ScheduledFault(
                    replace(fault, how=how)
                    if fault.scope is Scope.CUT and not fault.how
                    else fault,
                    timed.lasts_s,
                    at_s=timed.at_s,
                    after_detection=_is_predictable(file),
                )
                for timed, fault in zip(file.faults, specs, strict=True)
            ],
        )
        return (plan,)

    def conclude(self, recording: Recording) -> Findings:
        [trial] = recording.trials
        found = [*_as_expected(trial, self.file.quorums)]
        return collect_findings(
            [*found, as_the_ring_says([trial])] if _is_predictable(self.file) else found
        )


def experiment_of(file: ExperimentFile, *, name: str, path: str, text: str) -> FromFile:
    """Build the experiment that a validated file describes."""
    sentences = [file.spec(timed).sentence for timed in file.faults]
    expected = [
        _expectation(quorum, measure)
        for quorum in file.quorums
        for measure in quorum.expect.ranges()
    ]
    captions = {
        "id": name,
        "name": name,
        "title": "; ".join(dict.fromkeys(sentences)),
        "hypothesis": " ".join(f"W{one[1:]}." for one in expected) or "The file expects nothing.",
        "faults": " ".join(_caption(file, timed) for timed in file.faults),
    }
    if _is_predictable(file):
        captions["predicted"] = "Which requests are answered follows from where their keys are."
    made = type("FromFile", (FromFile,), {**captions, "file": file, "path": path, "text": text})
    experiment: FromFile = made()
    return experiment


def _caption(file: ExperimentFile, timed: FaultTable) -> str:
    after = f"After {timed.at_s:g} s, for" if timed.at_s else "For"
    return f"{after} {timed.lasts_s:g} s, {file.spec(timed).sentence}."


def _is_predictable(file: ExperimentFile) -> bool:
    times = {(timed.at_s, timed.lasts_s) for timed in file.faults}
    faults = [file.spec(timed) for timed in file.faults]
    hows = {fault.how for fault in faults if fault.scope is Scope.CUT}
    return len(times) == 1 >= len(hows) and all(one.kind in _PREDICTABLE_KINDS for one in faults)


def _expectation(quorum: Quorum, measure: str) -> str:
    least, most = quorum.expect.ranges()[measure]
    share = f"at least {least:g}" if most == 100 else f"{least:g} to {most:g}"
    share = share if least else f"at most {most:g}"
    return f"with {quorum.mode.name}, {share} % of {_MEASURES[measure]}"


def _as_expected(trial: Trial, quorums: Sequence[Quorum]) -> Iterator[Finding]:
    window = noticed(trial) or broken(trial)
    assert window is not None
    window = Window(window.from_s, max(window.until_s - TAIL_S, sum(window) / 2))
    rows = []
    for quorum, outcomes in zip(quorums, _measured(trial, window, quorums), strict=True):
        shares = {name: percent(sum(of), len(of)) for name, of in outcomes.items()}
        rows.append({"mode": quorum.mode.name} | {n: (shares[n], len(outcomes[n])) for n in shares})
        if clauses := [f"{{{n}_percent}} of {_MEASURES[n]}" for n in shares if outcomes[n]]:
            numbers = {f"{name}_percent": share for name, share in shares.items()}
            yield observe(f"With {{mode}}, {listed(clauses)}.", mode=quorum.mode.name, **numbers)
        for name, (least, most) in quorum.expect.ranges().items():
            rule = Rule(_expectation(quorum, name), _SUBJECTS[name], needs_cases=True)
            count, share = len(outcomes[name]), shares[name]
            holds = share is None or least <= share <= most
            yield rule.judge(trial, count, {f"{name}_percent": share}, holds=holds)
    description = f"Requests and answered reads from {window.said}, and the acknowledged writes"
    yield Table("What the faults cost", f"{description} of the whole trial.", rows, "{} % of {}")


def _measured(
    trial: Trial, window: Window, quorums: Sequence[Quorum]
) -> list[dict[str, list[bool]]]:
    """For each quorum setting, a flag per request: was it refused, a stale read, a lost write?"""
    reads = within(read_checks(trial.operations, trial.head.modes), *window)
    lost = lost_writes.lost(trial).union(*lost_updates(trial).by_place.values())
    acknowledged = [op for op in trial.operations if op.is_write and op.outcome is Outcome.OK]
    return [
        {
            "refused": [not op.is_answered for op in window.of(trial) if op.mode == mode],
            "stale": [read.is_stale for read in reads if read.mode == mode],
            "lost": [op.index in lost for op in acknowledged if op.mode == mode],
        }
        for mode in (quorum.mode.name for quorum in quorums)
    ]
