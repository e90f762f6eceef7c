"""Runs an experiment in the simulation, on virtual time. The seed determines the result."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from chaos.checkers.recordings.recording import Recording, save_trial
from chaos.errors import SettingError
from chaos.experiments.catalogue.index import ALL_CUTS
from chaos.experiments.experiment import Experiment
from chaos.experiments.runner.real_run import (
    OpenedStore,
    ProgressListener,
    RunRequest,
    perform_trial,
    save_run_metadata,
)
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from chaos.experiments.trial.deployments.simulated import SimulatedNodes, find_missing_feature
from chaos.experiments.trial.deployments.startup import run_deployment
from chaos.experiments.trial.plan import TrialPlan
from chaos.simulation.loop import simulate


def require_simulable(order: RunRequest) -> None:
    """Raise `SettingError` if the run needs something that the simulation does not have."""
    if order.wiring != ClusterOverrides():
        raise SettingError(
            "--secure, --node-command and --bypass cannot be combined with --simulated"
        )
    order.require_client_packages()
    if requirement := find_real_requirement(order.experiment, order.cuts, order.seed):
        raise SettingError(
            f"{order.experiment.name} cannot be simulated, because it needs {requirement};"
            " run it without --simulated"
        )


def find_real_requirement(
    experiment: Experiment, cuts: Sequence[str] = ALL_CUTS, seed: int = 0
) -> str:
    """Name something that the experiment needs and the simulation lacks; "" if there is nothing."""
    if type(experiment).run_trial is not Experiment.run_trial:
        return "real nodes for its script"
    return next(filter(None, map(find_missing_feature, experiment.plan_trials(cuts, seed))), "")


def run(order: RunRequest, progress: ProgressListener) -> Recording:
    """Perform all trials of an experiment and save the recording.

    Raises:
        LabError: the lab could not do its work; finished trials are kept.
    """
    head = save_run_metadata(order, {}, simulated=True)
    trials = []
    for plan in order.plans():
        progress.begin(plan)
        perform = partial(perform_trial, order, plan, partial(_opened, order.seed), progress)
        trials.append(simulate(lambda _: perform()))  # noqa: B023 - it is called at once
        save_trial(order.directory, trials[-1])
    return Recording(run=head, trials=tuple(trials))


@asynccontextmanager
async def _opened(
    seed: int, plan: TrialPlan, directory: Path, clock_s: Callable[[], float]
) -> AsyncIterator[OpenedStore]:
    async with run_deployment(SimulatedNodes(plan, directory, clock_s, seed)) as store:
        yield store, ()
