"""The lab retries setup and final reads. If they keep failing, the run is INVALID."""

import asyncio
import math

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import Recording
from chaos.errors import ClusterError, SlowStart
from chaos.experiments.catalogue.index import ALL_CUTS, EXPERIMENTS
from chaos.experiments.experiment import Experiment
from chaos.experiments.runner import simulated_run
from chaos.experiments.runner.judging import find_anomalies, judge_run, reason_to_repeat_trial
from chaos.experiments.runner.real_run import RunRequest, perform_trial, save_run_metadata
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from chaos.experiments.trial.deployments.simulated import SimulatedNodes
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.workloads.registers import Registers
from dynamo.client.buckets import BucketClient
from dynamo.errors import DeadlineExceeded, StartupError
from tests.planted.bugs import BUGS
from tests.unit.chaos.stand_ins import Silent

pytestmark = pytest.mark.slow

STEPS = {
    "put_returning": "failed to preload key",
    "locate": "cannot look up the replicas",
    "local": "cannot read a node's stored data",
    "get": "final read of",
}
"""The client method that each step uses, and the message if that step fails."""


class Writes(Experiment):
    id = name = hypothesis = faults = must_hold = "writes"

    def plan_trials(self, cuts, seed):
        load = load_per_mode([STRICT], Registers, 20, keys=2, read_fraction=0)
        return (TrialPlan(name="calm", title="calm", nodes=NODES[:3], load=load, calm_s=0.5),)

    def is_fault_free(self, trial):
        return True


def request_for(experiment, directory):
    return RunRequest(
        experiment=experiment,
        seed=1,
        cuts=ALL_CUTS,
        command="",
        directory=directory,
        wiring=ClusterOverrides(),
    )


def run(directory):
    """Return the verdict, the causes of INVALID outcomes, and the reason to repeat the trial."""
    recording = simulated_run.run(request_for(Writes(), directory), Silent())
    judgement = judge_run(Writes(), recording)
    causes = " ".join(cause for rule in judgement.findings.rules for cause in rule.unknown)
    return judgement.verdict, causes, reason_to_repeat_trial(Writes(), recording.trials[0])


def time_out(monkeypatch, method, for_s=math.inf):
    """Make a client method fail for `for_s` seconds after its first call."""
    original, until_s = getattr(BucketClient, method), None

    async def call(*arguments, **options):
        nonlocal until_s
        now_s = asyncio.get_running_loop().time()
        until_s = until_s or now_s + for_s
        if now_s < until_s:
            raise DeadlineExceeded("the machine is busy")
        return await original(*arguments, **options)

    monkeypatch.setattr(BucketClient, method, call)


@pytest.mark.parametrize("method", STEPS)
def test_temporary_failure_is_retried(method, monkeypatch, tmp_path):
    time_out(monkeypatch, method, for_s=3)
    assert run(tmp_path) == (LabVerdict.PASS, "", "")


@pytest.mark.usefixtures("instant_retries")
@pytest.mark.parametrize("method", STEPS)
def test_persistent_failure_is_invalid_with_its_cause(method, monkeypatch, tmp_path):
    time_out(monkeypatch, method)
    verdict, causes, _ = run(tmp_path)
    assert verdict is LabVerdict.INVALID
    assert STEPS[method] in causes
    assert "the machine is busy" in causes


def test_aborted_trial_is_repeated_unless_it_shows_a_safety_violation(monkeypatch, tmp_path):
    async def abort_at_the_end(experiment, stage):
        await Experiment.run_trial(experiment, stage)
        raise ClusterError("timed out")

    monkeypatch.setattr(Writes, "run_trial", abort_at_the_end)
    assert run(tmp_path / "correct") == (LabVerdict.INVALID, "timed out", "timed out")
    with BUGS["ignores_contexts"]():
        assert run(tmp_path / "broken") == (LabVerdict.FAIL, "timed out", "")


def test_startup_failure_is_invalid_only_if_it_is_a_timeout(monkeypatch, tmp_path):
    error = StartupError("n1 did not start")

    async def start(*_):
        raise error

    monkeypatch.setattr(SimulatedNodes, "start", start)
    with pytest.raises(ClusterError, match="n1 did not start"):
        run(tmp_path / "exit")
    error.__context__ = TimeoutError()
    assert run(tmp_path / "timeout")[0] is LabVerdict.INVALID


@pytest.mark.parametrize("experiment", EXPERIMENTS, ids=lambda experiment: experiment.name)
async def test_every_experiment_is_invalid_if_its_cluster_starts_too_slowly(experiment, tmp_path):
    def start(*_):
        raise SlowStart("timed out")

    order = request_for(experiment, tmp_path)
    trials = [await perform_trial(order, plan, start, Silent()) for plan in order.plans()]
    recording = Recording(run=save_run_metadata(order, {}), trials=tuple(trials))
    assert judge_run(experiment, recording).verdict is LabVerdict.INVALID
    assert not any(found.lost for found in find_anomalies(recording).values())
