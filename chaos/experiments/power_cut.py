"""E16: all nodes lose power at once, and their disks what was not synced."""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.missed import acknowledged
from chaos.checkers.support.messages import counted
from chaos.experiments.experiment import Experiment, each_trial
from chaos.model.faults import Killed, Scheduled
from chaos.model.findings import Figure, Findings
from chaos.model.modes import Mode
from chaos.model.recording import Trial
from chaos.trial.breaking import LOST_FILES
from chaos.trial.plan import NODES, TrialPlan, in_each
from chaos.workloads.registers import Registers

MODES: Final = (Mode(r=2, w=2, sloppy=False), Mode(r=1, w=1, sloppy=True))


@each_trial
def what_was_at_stake(trial: Trial) -> Findings:
    """What had been acknowledged when the power failed, and what the disks lost."""
    cut_s, lost = trial.head.faults[0].began.from_s, trial.head.figures.get(LOST_FILES, 0.0)
    acked = sum(write.returned_s < cut_s for write in acknowledged(trial.operations))
    return Findings(
        observed=f"{counted(acked, 'write')} had been acknowledged when the power failed."
        f" {lost:.0f} files lost data that was not synced.",
        figures=(Figure(LOST_FILES, lost),),
    )


class PowerCut(Experiment):
    """All nodes lose power at once."""

    id = "E16"
    name = "power-cut"
    title = "All nodes lose power at once"
    hypothesis = (
        "An acknowledged write is on the disk. A killed process leaves what it wrote to the"
        " operating system, so only a power cut shows whether the store waits for the disk."
    )
    faults = (
        "Under load all nodes die within milliseconds. Everything that they had not synced is taken"
        " from their files, and they start again."
    )
    must_hold = "No acknowledged write is lost, W=1 included, and every node opens its store."
    predicted = "No figure is predicted; the rules decide."
    expect = (what_was_at_stake,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="dark",
                title="no node has power",
                load=in_each(MODES, Registers, 60, keys=60, read_fraction=0.2),
                faults=[Scheduled(fault=Killed(nodes=NODES, power_cut=True), lasts_s=0.5)],
                calm_s=4,
                after_s=2.5,
                power_may_fail=True,
            ),
        )
