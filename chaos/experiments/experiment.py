"""An experiment: a hypothesis, the trials that test it, and the conclusions from their recording.

`run_trial` injects faults into a real cluster and produces a recording. `conclude` is a pure
function of that recording, so a report can be regenerated, and a conclusion can be tested without a
cluster.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import ClassVar

from msgspec.structs import replace

from chaos.checkers.findings import Finding, Findings, RunSummary, collect_findings
from chaos.checkers.outcomes import RuleOutcome
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.checkers.rules.standard import check_standard_rules
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import TrialPlan
from chaos.experiments.trial.run_plan import run_plan

Expectation = Callable[[Sequence[Trial]], Findings]
"""Measures something in all trials, and reports it as outcomes, measurements and tables."""


@dataclass(frozen=True, slots=True)
class _EachTrial:
    conclude: Callable[[Trial], Iterable[Finding]]

    def __call__(self, trials: Sequence[Trial]) -> Findings:
        return collect_findings(collect_findings(self.conclude(t), t.name) for t in trials)


def conclude_each_trial(conclude: Callable[[Trial], Iterable[Finding]]) -> Expectation:
    """Make an `Expectation` that calls `conclude` for each trial, and labels its measurements."""
    return _EachTrial(conclude)


def conclude_from_all_trials(
    conclude: Callable[[Sequence[Trial]], Iterable[Finding]],
) -> Expectation:
    """Make an `Expectation` that calls `conclude` once, with all trials."""
    return lambda trials: collect_findings(conclude(trials))


class Experiment(ABC):
    """One experiment; each has a file in `catalogue/` and an entry in its `index.py`.

    Most experiments are declarative: trials with load and faults, and expectations. An experiment
    overrides `run_trial` with a script only if it must react to what it observes.

    Attributes:
        id: its number, e.g. `E1`.
        name: its name on the command line, e.g. `half-split`.
        title: the first line of its docstring, unless it is given.
        hypothesis: the claim that it tests.
        faults: what is broken, and for how long.
        must_hold: the guarantees that must hold throughout.
        predicted: the expected measurements, in words.
        meets: situations that must occur in a run, such as siblings or a stored hint; see
            `checkers/rules/coverage.py`.
        calm_trials: the trials that deliberately have no fault.
        safety: the experiment's own safety checks, which each trial must pass however busy the
            machine is.
        expect: functions that derive further findings from the trials.
        has_headline_rules: the verdicts from `expect` are the experiment's answer, so the terminal
            lists them even if they held.
        is_brief: the conclusion and table explain themselves, so the terminal shows only those
            if the run passed.
        displayed_title: replaces the ID and `title` in a run's results.
        footnote: follows the notes below the results table.
    """

    id: ClassVar[str]
    name: ClassVar[str]
    title: ClassVar[str]
    hypothesis: ClassVar[str]
    faults: ClassVar[str]
    must_hold: ClassVar[str]
    predicted: ClassVar[str] = "None. The result depends only on the invariants."
    meets: ClassVar[Sequence[str]] = ()
    calm_trials: ClassVar[frozenset[str]] = frozenset()
    safety: ClassVar[Sequence[Callable[[Trial], RuleOutcome]]] = ()
    expect: ClassVar[Sequence[Expectation]] = ()
    has_headline_rules: ClassVar[bool] = False
    is_brief: ClassVar[bool] = False
    displayed_title: ClassVar[str] = ""
    footnote: ClassVar[str] = ""

    def __init_subclass__(cls) -> None:
        if not hasattr(cls, "title"):
            cls.title = (cls.__doc__ or cls.__name__).splitlines()[0].removesuffix(".")

    @property
    def command(self) -> str:
        """The shell command that runs this experiment, without seed and options."""
        return f"dynamo chaos run {self.name}"

    def is_fault_free(self, trial_name: str) -> bool:
        """Whether a trial deliberately has no fault."""
        return trial_name in self.calm_trials

    @abstractmethod
    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        """The trials of one run.

        `cuts` are the ways to cut links that the user allows: `refuse`, `drop`, `stall`. An
        experiment may ignore them.
        """

    async def run_trial(self, stage: TrialContext) -> None:
        """Run the load and the faults of one trial; the caller starts and ends the cluster."""
        await run_plan(stage)

    def rules(self, trial: Trial) -> Sequence[RuleOutcome]:
        """Check one trial against the standard rules for a single cluster, and against `safety`."""
        may_expire = trial.head.settings.get("hinted_handoff") is False
        return (
            *check_standard_rules(trial, hints_may_expire=may_expire),
            *(rule(trial) for rule in self.safety),
        )

    def conclude(self, recording: Recording) -> Findings:
        """Derive this experiment's own findings from a recording, by the functions in `expect`."""
        return collect_findings(expectation(recording.trials) for expectation in self.expect)

    def conclude_safety(self, trial: Trial) -> list[RuleOutcome]:
        """The safety outcomes that `expect` derives from one complete trial, without the others."""
        own = (each([trial]) for each in self.expect if isinstance(each, _EachTrial))
        return [outcome for outcome in collect_findings(own).rules if outcome.is_safety]

    def adjust_summary(self, summary: RunSummary, recording: Recording) -> RunSummary:
        """Adapt the standard results table and its notes to this experiment."""
        if not self.footnote:
            return summary
        return replace(summary, notes=(*summary.notes, self.footnote))
