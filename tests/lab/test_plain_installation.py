"""The lab without the packages of the `chaos` extra."""

import os
import subprocess
import sys

import pytest

from chaos.clusters.local.packages import EXTRA_MODULES
from chaos.clusters.proxies.choice import PROXY_VARIABLE

pytestmark = [pytest.mark.chaos, pytest.mark.trial]


def run_without_extra(directory, *arguments):
    program = (
        f"import runpy, sys; sys.modules.update(dict.fromkeys({[*EXTRA_MODULES.values()]}));"
        "runpy.run_module('chaos', run_name='__main__')"
    )
    return subprocess.run(
        [sys.executable, "-c", program, *arguments, "--out", str(directory)],
        env=os.environ | {PROXY_VARIABLE: "relay"},
        capture_output=True,
        text=True,
        check=False,
        timeout=170,
    )


@pytest.mark.timeout(180)
def test_experiment_runs_on_real_nodes_and_writes_its_page(tmp_path):
    result = run_without_extra(tmp_path, "run", "read-repair", "--cut", "drop", "--seed", "1")
    assert result.returncode == 0, result.stdout + result.stderr
    *_, conditions, command = result.stdout.splitlines()
    assert "relay" in conditions
    assert "Charts" in conditions
    assert len(conditions) <= 80
    assert "[chaos]" in command
    [page] = tmp_path.glob("*/report.html")
    assert "built-in relay" in page.read_text()


@pytest.mark.parametrize(
    ("command", "packages"),
    [("run pbs", "numpy"), ("run redis-split", "redis"), ("ring", "matplotlib, numpy")],
)
def test_command_names_its_missing_packages_before_it_starts(tmp_path, command, packages):
    result = run_without_extra(tmp_path, *command.split())
    assert result.returncode == 2
    [error] = result.stderr.splitlines()
    assert f"({packages})" in error
    assert "[chaos]" in error
    assert not list(tmp_path.iterdir())
