"""Finds and reads experiment files. It imports little, so that a mistake is reported quickly."""

from importlib.resources import files
from importlib.resources.abc import Traversable
from pathlib import Path

from chaos.errors import SettingError
from chaos.experiments.file_format import ExperimentFile, validate_file
from dynamo.errors import ConfigError
from dynamo.settings.toml_files import read_toml


def built_in_files() -> dict[str, Traversable]:
    """The files of the built-in experiments that have one, by name."""
    found = files("chaos.experiments.catalogue").iterdir()
    return {file.name.removesuffix(".toml"): file for file in found if file.name.endswith(".toml")}


def is_path(name: str) -> bool:
    """Whether an argument is a file path. No built-in experiment has a dot or slash in its name."""
    return "." in name or "/" in name


def read_experiment_file(path: Path) -> tuple[str, ExperimentFile]:
    """A file's text and content. Raises `SettingError`, which says where a mistake is."""
    try:
        text, tables = read_toml(path)
        return text, validate_file(tables)
    except ConfigError as error:
        raise SettingError(str(error)) from error
    except SettingError as error:
        raise SettingError(f"{path}: {error}") from error
