"""The output of `dynamo config`."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.commands.samples import DEPLOYMENT_FILES, NAMES
from dynamo.settings.toml_files import load, load_shared


@pytest.mark.parametrize("name", NAMES)
def test_every_sample_can_be_used_as_it_is(tmp_path: Path, name: str) -> None:
    done = CliRunner().invoke(main, ["config", name])
    assert done.exit_code == 0
    file = tmp_path / "node.toml"
    file.write_bytes(done.stdout_bytes)
    assert (load_shared if name == "cluster" else load)(file)


def test_the_settings_of_one_node_come_first() -> None:
    assert "node_id" in CliRunner().invoke(main, ["config"]).stdout


@pytest.mark.parametrize("name", DEPLOYMENT_FILES)
def test_a_file_for_a_deployment_is_printed_as_it_is(name: str) -> None:
    file = Path(__file__).parents[3] / "config" / name
    assert CliRunner().invoke(main, ["config", name]).stdout_bytes == file.read_bytes()
