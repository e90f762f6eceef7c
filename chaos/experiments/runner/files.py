"""Reads users' experiment and settings files, and keeps a copy of each with its run."""

import re
import shlex
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

from chaos.checkers.recordings.recording import RunMetadata, write_file
from chaos.errors import SettingError
from chaos.experiments.catalogue.cap import CapTradeOff
from chaos.experiments.catalogue.chosen_cap import ChosenCapTradeOff
from chaos.experiments.catalogue.index import find_experiments
from chaos.experiments.catalogue.matrix import ChosenMatrix, Matrix
from chaos.experiments.chosen_quorums import ChosenQuorums, choose_quorums
from chaos.experiments.experiment import Experiment
from chaos.experiments.file_reader import is_path, read_experiment_file
from chaos.experiments.from_file import FileExperiment, build_experiment


def read_experiment(path: Path) -> FileExperiment:
    """Load an experiment file. Raises `SettingError`, which says where in the file a mistake is."""
    text, file = read_experiment_file(path)
    name = re.sub(r"[^\w-]+", "-", path.stem)[:60]
    is_plain = path.is_absolute() or (path.suffix and not str(path).startswith("-"))
    return build_experiment(file, name=name, path=str(path) if is_plain else f"./{path}", text=text)


def resolve_experiments(name: str) -> Sequence[Experiment]:
    """The experiments that a name or a path stands for."""
    return [read_experiment(Path(name))] if is_path(name) else find_experiments(name)


def resolve_with_quorums(name: str, chosen: ChosenQuorums) -> Experiment:
    """The variant of an experiment that compares a user's settings. Raises `SettingError`."""
    if name.lower() in (CapTradeOff.name, CapTradeOff.id.lower()):
        return ChosenCapTradeOff(chosen)
    if name.lower() in (Matrix.name, Matrix.id.lower()):
        return ChosenMatrix(chosen=chosen)
    raise SettingError(
        "--config and --quorum apply only to `dynamo chaos run cap` and `dynamo chaos matrix`; an"
        " experiment file lists its settings in [[quorums]]"
    )


def load_saved_experiment(run: RunMetadata, directory: Path) -> Experiment:
    """The experiment of a saved run, from the copies of the user's files."""
    kept = saved_experiment_path(directory, run.experiment)
    if kept.exists():
        return read_experiment(kept)
    try:
        options = list(pairwise(shlex.split(run.command)))
    except ValueError:  # an edited command, which only `replay` needs
        options = []
    config = saved_config_path(directory) if "--config" in dict(options) else None
    if chosen := choose_quorums(config, [text for flag, text in options if flag == "--quorum"]):
        return resolve_with_quorums(run.experiment, chosen)
    [experiment] = find_experiments(run.experiment)
    return experiment


def saved_config_path(directory: Path) -> Path:
    """The path at which a run's directory keeps its copy of the `--config` file."""
    return directory / "cluster-settings.toml"


def saved_experiment_path(directory: Path, name: str) -> Path:
    """The path at which a run's directory keeps its copy of the experiment file."""
    return directory / f"{name}.toml"


def save_experiment_file(experiment: Experiment, directory: Path) -> None:
    """Save a user's file with its run, so `report` and `replay` need no original."""
    if isinstance(experiment, FileExperiment) and experiment.path:
        write_file(saved_experiment_path(directory, experiment.name), experiment.text.encode())
    chosen = experiment.chosen if isinstance(experiment, ChosenCapTradeOff | Matrix) else None
    if chosen and chosen.config_text is not None:
        write_file(saved_config_path(directory), chosen.config_text.encode())
