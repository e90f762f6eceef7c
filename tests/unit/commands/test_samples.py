"""The output of `dynamo config`."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.commands.samples import DEPLOYMENT_FILES, NAMES
from dynamo.settings.toml_files import load, load_shared


@pytest.mark.parametrize("name", NAMES)
def test_sample_configs_load_unchanged(tmp_path: Path, name: str) -> None:
    done = CliRunner().invoke(main, ["config", name])
    assert done.exit_code == 0
    file = tmp_path / "node.toml"
    file.write_bytes(done.stdout_bytes)
    assert (load_shared if name == "cluster" else load)(file)


def test_config_prints_node_settings_by_default() -> None:
    assert "node_id" in CliRunner().invoke(main, ["config"]).stdout


@pytest.mark.parametrize("name", DEPLOYMENT_FILES)
def test_deployment_file_is_printed_verbatim(name: str) -> None:
    file = Path(__file__).parents[3] / "config" / name
    assert CliRunner().invoke(main, ["config", name]).stdout_bytes == file.read_bytes()
