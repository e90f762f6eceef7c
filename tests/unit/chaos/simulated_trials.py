"""Runs a made-up trial on the simulation."""

from dataclasses import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.experiments.experiment import Experiment
from chaos.experiments.runner import simulated_run
from chaos.experiments.runner.judging import judge_run
from chaos.experiments.runner.real_run import RunRequest
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from tests.unit.chaos.stand_ins import Silent


def simulated(plan, directory, *expectations):
    """The trial and the rules that did not hold."""

    class Made(Experiment):
        id = name = hypothesis = faults = must_hold = "made up"
        expect = expectations

        def plan_trials(self, cuts, seed):
            return (replace(plan, light_sampling=True),)

    order = RunRequest(
        experiment=Made(),
        seed=1,
        cuts=(),
        command="",
        directory=directory,
        wiring=ClusterOverrides(),
    )
    simulated_run.require_simulable(order)
    recording = simulated_run.run(order, Silent())
    rules = judge_run(order.experiment, recording).findings.rules
    return recording.trials[0], {r.rule: r for r in rules if r.verdict is not LabVerdict.PASS}
