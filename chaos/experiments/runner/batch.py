"""Runs, checks and reports several experiments in turn, for the `dynamo chaos` commands."""

import shlex
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from rich.console import Console

from chaos.checkers.findings import RunJudgement
from chaos.checkers.outcomes import LabVerdict, worst_verdict
from chaos.checkers.recordings.recording import Recording, load_recording, read_run
from chaos.clusters.local.packages import can_draw_charts
from chaos.clusters.proxies.choice import run_proxy_server
from chaos.errors import RecordingError, SettingError
from chaos.experiments.catalogue.index import SETS, find_experiments
from chaos.experiments.experiment import Experiment
from chaos.experiments.runner import files, real_run
from chaos.experiments.runner.judging import find_anomalies, judge_run, reason_to_repeat_trial
from chaos.experiments.runner.progress import ProgressBar
from chaos.experiments.runner.real_run import RunRequest
from chaos.experiments.trial.deployments.startup import DEPLOYMENTS
from chaos.faults.links import all_links
from chaos.report import terminal
from chaos.report.build import build_report
from chaos.report.overview import build_overview
from dynamo.process.installation import install_command_for_extra

_CHECKING: Final = "checking the results and writing the report"


class ExperimentBatch(NamedTuple):
    """The experiment runs that one command asks for. All are saved in `directory`."""

    title: str
    directory: Path
    runs: Sequence[RunRequest]
    details: bool = False


async def run_batch(batch: ExperimentBatch, console: Console) -> LabVerdict:
    """Run, check and report each experiment.

    Raises:
        LabError: the lab could not do its work. Completed results are kept.
    """
    expected_s = sum(plan.expected_s for order in batch.runs for plan in order.plans())
    for order in batch.runs:
        _require_possible(order)
    make_run_directory(batch.directory)
    judgements = []
    bar = _make_progress_bar(console)
    bar.print_line("starting the proxy server")
    async with (
        bar.show_with_estimate(expected_s),
        run_proxy_server(batch.directory, bar.print_line, may_build=True) as proxy,
    ):
        for order in batch.runs:
            bar.begin_experiment(order.experiment)
            recording = await real_run.run(
                order,
                proxy.api,
                proxy.toxiproxy_version,
                bar,
                spoiled=partial(reason_to_repeat_trial, order.experiment),
            )
            bar.print_line(_CHECKING)
            judgements.append(
                _report(
                    order.experiment, recording, order.directory, console, details=batch.details
                )
            )
    return _conclude(batch.title, judgements, batch.directory, console, {}, proxy=proxy.description)


def simulate_batch(batch: ExperimentBatch, console: Console) -> LabVerdict:
    """Like `run_batch`, but in the simulation. Must not be called inside an event loop.

    In a set of experiments, those that need real nodes are skipped and listed.
    """
    from chaos.experiments.runner import simulated_run  # a real run need not import the store

    skipped = _find_unsimulable(batch.title) if len(batch.runs) > 1 else {}
    runs = [order for order in batch.runs if order.experiment.name not in skipped]
    for order in runs or batch.runs:
        simulated_run.require_simulable(order)
    make_run_directory(batch.directory)
    judgements = []
    bar = _make_progress_bar(console)
    with bar.show():
        for order in runs:
            bar.begin_experiment(order.experiment)
            recording = simulated_run.run(order, bar)
            bar.print_line(_CHECKING)
            judgements.append(
                _report(
                    order.experiment, recording, order.directory, console, details=batch.details
                )
            )
    return _conclude(batch.title, judgements, batch.directory, console, skipped)


def _make_progress_bar(console: Console) -> ProgressBar:
    """If the output is redirected, progress goes to standard error, apart from the results."""
    return ProgressBar(
        console if console.is_terminal else Console(stderr=True, force_terminal=False)
    )


def _find_unsimulable(set_name: str) -> dict[str, str]:
    """Map each experiment of a set that cannot be simulated to the reason."""
    from chaos.experiments.runner.simulated_run import find_real_requirement

    return {
        experiment.name: f"cannot be simulated, because it needs {requirement}"
        for experiment in find_experiments(set_name)
        if (requirement := find_real_requirement(experiment))
    }


def _conclude(
    title: str,
    judgements: Sequence[RunJudgement],
    directory: Path,
    console: Console,
    skipped: Mapping[str, str],
    *,
    proxy: str = "",
) -> LabVerdict:
    if len(judgements) + len(skipped) > 1:
        overview = build_overview(title, judgements, directory, skipped)
        terminal.show_overview(console, title, judgements, overview, skipped)
    show_run_conditions(console, proxy)
    return worst_verdict(judgement.verdict for judgement in judgements)


def show_run_conditions(console: Console, proxy: str = "") -> None:
    """Name the proxy server, if one was used, and whatever the report lacks, in up to two lines."""
    sentences = [f"Proxy: {proxy}."] if proxy else []
    if not can_draw_charts():
        command = install_command_for_extra("chaos")
        sentences.append(f"Charts were left out; they need the chaos extra:\n  {command}")
    if sentences:
        console.print(" ".join(sentences), markup=False, highlight=False, soft_wrap=True)


def _require_possible(order: RunRequest) -> None:
    """Raise `SettingError` if a store cannot run here, or a link to bypass does not exist."""
    order.require_client_packages()
    for plan in order.plans():
        DEPLOYMENTS[plan.store].require_runnable(order.wiring)
        unknown = order.wiring.bypassed - all_links(
            plan.nodes, [client.name for client in plan.clients]
        )
        if unknown:
            listed = ", ".join(map(str, sorted(unknown)))
            raise SettingError(f"unknown links in {order.experiment.name}: {listed}")


def make_run_directory(directory: Path) -> None:
    """Create the run's directory before anything starts; it must be new."""
    try:
        directory.mkdir(parents=True)
    except OSError as error:
        raise SettingError(f"cannot write results to {directory}: {error.strerror}") from error


def _runs_in(directory: Path) -> tuple[str, list[Path]]:
    """Find the recorded runs, given the directory of an experiment set, of a run or of a trial.

    Returns the name of the set ("" if it is not a set), and the directories of the runs.
    """
    if (directory / "take.json").exists():
        return "", [directory.resolve().parent]
    for name in SETS:
        runs = [directory / experiment.name for experiment in find_experiments(name)]
        if kept := [run for run in runs if (run / "run.json").exists()]:
            return name, kept
    return "", [directory]


def replay_arguments(directory: Path) -> list[str]:
    """The arguments of `dynamo chaos` that repeat a run, or a set of experiments.

    Raises:
        RecordingError: the directory does not record the command.
    """
    name, runs = _runs_in(directory)
    run = read_run(runs[0])
    command = run.command
    kept = files.saved_experiment_path(runs[0], run.experiment)
    try:
        words = shlex.split(command)
        typed = words[words.index("chaos") + 1 :]
        if "--config" in typed[:-1]:
            typed[typed.index("--config") + 1] = str(files.saved_config_path(runs[0]).absolute())
        name = str(kept.absolute()) if kept.exists() else name
        return ["run", name, *typed[typed.index("--seed") :]] if name else typed
    except ValueError:
        raise RecordingError(
            f"cannot determine which experiment produced {directory}: unrecognized command"
            f" {command!r}"
        ) from None


def rebuild_reports(directory: Path, console: Console, *, details: bool = False) -> LabVerdict:
    """Check a recorded run, or set of experiments, again, and rewrite its reports.

    Raises:
        RecordingError: the files are missing or corrupt, or are not what the experiment records.
        SettingError: this lab has no such experiment.
    """
    name, runs = _runs_in(directory)
    judgements = [_report_again(run, console, details=details) for run in runs]
    skipped = _find_unsimulable(name) if name and judgements[0].simulated else {}
    if name and len(runs) < (expected := len(find_experiments(name)) - len(skipped)):
        console.print(f"\n{name} is incomplete: {len(runs)} of {expected} experiments ran")
        return worst_verdict([LabVerdict.INVALID, *(judgement.verdict for judgement in judgements)])
    return _conclude(name, judgements, directory, console, skipped)


def _report_again(directory: Path, console: Console, *, details: bool) -> RunJudgement:
    recording = load_recording(directory)
    experiment = files.load_saved_experiment(recording.run, directory)
    try:
        return _report(experiment, recording, directory, console, details=details)
    except (AssertionError, LookupError, RuntimeError, StopIteration, ValueError) as error:
        raise RecordingError(
            f"{directory} does not match the current recording format of {experiment.name}:"
            f" {error!r}"
        ) from error


def _report(
    experiment: Experiment,
    recording: Recording,
    directory: Path,
    console: Console,
    *,
    details: bool,
) -> RunJudgement:
    files.save_experiment_file(experiment, directory)
    judgement = judge_run(experiment, recording)
    anomalies = find_anomalies(recording)
    path = build_report(recording, judgement, directory, anomalies)
    terminal.show_judgement(console, recording, judgement, path, details=details)
    return judgement
