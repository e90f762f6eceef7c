"""An experiment: what is claimed, what is broken, what must hold; how it is done, what follows.

Doing and concluding are two things. `perform` breaks a real cluster and leaves a recording;
`conclude` is a pure function of that recording, so a report can be made again, and a conclusion
can be tested without a cluster.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import ClassVar

from chaos.model.findings import Findings, RuleOutcome, joined
from chaos.model.recording import Recording, Trial
from chaos.trial.plan import TrialPlan
from chaos.trial.playing import play
from chaos.trial.stage import Stage

Expectation = Callable[[Sequence[Trial]], Findings]
"""Measures something in all trials, once, and says it as rules, figures, tables and words."""


class Experiment(ABC):
    """One experiment; a file each in `experiments/`, found there by its name.

    Most are data: trials with their load and faults, and what is expected of them. One that has to
    act on what it sees has a script, `perform`; one whose conclusions hang together, a `conclude`.

    Attributes:
        id: short, as lists and papers cite it: `E1`.
        name: as commands have it: `half-split`.
        title: as a heading.
        hypothesis: what is claimed, in one or two sentences.
        faults: what is broken, and for how long.
        must_hold: what the store promises throughout.
        predicted: what should be measured, in words.
        meets: what a run should meet at least once, or it proves nothing; see `checkers/met.py`.
        calm_trials: those in which nothing is to be broken; others without a fault show nothing.
        safety: rules of its own that hold for each trial, whatever the machine does.
        expect: what is concluded besides.
    """

    id: ClassVar[str]
    name: ClassVar[str]
    title: ClassVar[str]
    hypothesis: ClassVar[str]
    faults: ClassVar[str]
    must_hold: ClassVar[str]
    predicted: ClassVar[str]
    meets: ClassVar[Sequence[str]] = ()
    calm_trials: ClassVar[frozenset[str]] = frozenset()
    safety: ClassVar[Sequence[Callable[[Trial], RuleOutcome]]] = ()
    expect: ClassVar[Sequence[Expectation]] = ()

    @property
    def command(self) -> str:
        """What runs it, without seed and options."""
        return f"dynamo chaos run {self.name}"

    @abstractmethod
    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        """The trials of one run.

        Args:
            cuts: the ways to cut links that are asked for, of `refuse`, `drop`, `stall`; an
                experiment that cuts nothing, or needs a certain way, does not look at them.
            seed: of the run, for those whose trials are drawn.
        """

    async def perform(self, stage: Stage) -> None:
        """Do one trial: load, break, heal. The stage starts and ends the cluster, waits for
        convergence afterwards and records.
        """
        await play(stage)

    def conclude(self, recording: Recording) -> Findings:
        """What follows from a recording, beyond the rules that hold for every experiment."""
        return joined([expectation(recording.trials) for expectation in self.expect])
