"""Reads users' experiment files, and keeps a copy of each beside its run."""

import re
from collections.abc import Sequence
from pathlib import Path

from chaos.errors import SettingError
from chaos.experiments.catalogue import named
from chaos.experiments.experiment import Experiment
from chaos.experiments.file_format import checked
from chaos.experiments.from_file import FromFile, experiment_of
from chaos.report.build import write
from dynamo.errors import ConfigError
from dynamo.settings import read_toml


def read_experiment(path: Path) -> FromFile:
    """The experiment in a file. Raises `SettingError`, which names the place of a mistake."""
    try:
        text, tables = read_toml(path)
        file = checked(tables)
    except ConfigError as error:
        raise SettingError(str(error)) from error
    except SettingError as error:
        raise SettingError(f"{path}: {error}") from error
    name = re.sub(r"[^\w-]+", "-", path.stem)[:60]
    is_plain = path.is_absolute() or (path.suffix and not str(path).startswith("-"))
    return experiment_of(file, name=name, path=str(path) if is_plain else f"./{path}", text=text)


def is_path(name: str) -> bool:
    """Whether a name is that of a file. No experiment of the lab has a dot or a slash."""
    return "." in name or "/" in name


def named_or_read(name: str) -> Sequence[Experiment]:
    """The experiments that a name or a path stands for."""
    return [read_experiment(Path(name))] if is_path(name) else named(name)


def copy_in(directory: Path, name: str) -> Path:
    """Where a run keeps the file of the experiment with this name."""
    return directory / f"{name}.toml"


def keep(experiment: Experiment, directory: Path) -> None:
    """Let `report` and `replay` work when the user's file has changed or is gone."""
    if isinstance(experiment, FromFile):
        write(copy_in(directory, experiment.name), experiment.text.encode())
