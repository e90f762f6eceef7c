"""Reads users' experiment files, and keeps a copy of each with its run."""

import re
from collections.abc import Sequence
from pathlib import Path

from chaos.checkers.recordings.recording import write_file
from chaos.errors import SettingError
from chaos.experiments.catalogue.index import find_experiments
from chaos.experiments.experiment import Experiment
from chaos.experiments.file_format import validate_file
from chaos.experiments.from_file import FileExperiment, build_experiment
from dynamo.errors import ConfigError
from dynamo.settings.toml_files import read_toml


def read_experiment(path: Path) -> FileExperiment:
    """Load an experiment file. Raises `SettingError`, which says where in the file a mistake is."""
    try:
        text, tables = read_toml(path)
        file = validate_file(tables)
    except ConfigError as error:
        raise SettingError(str(error)) from error
    except SettingError as error:
        raise SettingError(f"{path}: {error}") from error
    name = re.sub(r"[^\w-]+", "-", path.stem)[:60]
    is_plain = path.is_absolute() or (path.suffix and not str(path).startswith("-"))
    return build_experiment(file, name=name, path=str(path) if is_plain else f"./{path}", text=text)


def is_path(name: str) -> bool:
    """Whether an argument is a file path. No built-in experiment has a dot or slash in its name."""
    return "." in name or "/" in name


def resolve_experiments(name: str) -> Sequence[Experiment]:
    """The experiments that a name or a path stands for."""
    return [read_experiment(Path(name))] if is_path(name) else find_experiments(name)


def saved_experiment_path(directory: Path, name: str) -> Path:
    """The path at which a run's directory keeps its copy of the experiment file."""
    return directory / f"{name}.toml"


def save_experiment_file(experiment: Experiment, directory: Path) -> None:
    """Save a user's experiment file with its run, so `report` and `replay` need no original."""
    if isinstance(experiment, FileExperiment) and experiment.path:
        write_file(saved_experiment_path(directory, experiment.name), experiment.text.encode())
