"""Nodes run the code of the command that starts them, whatever the working directory holds."""

import signal
import sys
from pathlib import Path

import pytest

from tests.support.processes import dynamo, free_base_port

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("verb", ["up", "serve"])
async def test_package_in_working_directory_does_not_shadow_dynamo(tmp_path, verb):
    (tmp_path / "dynamo").mkdir()
    (tmp_path / "dynamo/__init__.py").touch()
    port = free_base_port(1)
    (tmp_path / "a.toml").write_text(
        f'[node]\nnode_id = "a"\ndata_dir = "a"\nhttp_port = {port}\nrpc_port = {port + 1000}\n'
    )
    options, ready = {
        "up": (("--nodes", 1, "--base-port", port), "Ctrl-C to stop"),
        "serve": (("--config", "a.toml", "--processes", 1), "serves HTTP"),
    }[verb]
    # Runs the installed command in `tmp_path`, instead of the harness's `python -m dynamo`.
    installed = Path(sys.executable).with_name("dynamo")
    shell = ("sh", "-c", 'cd "$1" && shift 4 && exec "$0" "$@"', str(installed), str(tmp_path))
    async with dynamo(verb, *options, through=shell) as command:
        await command.says(ready)
        assert await command.ends(signal.SIGTERM) == 0
