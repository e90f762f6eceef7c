"""Runs every lab command that the manual marks for testing, unchanged."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.checkers.recordings.recording import read_run
from chaos.experiments.catalogue.index import EXPERIMENTS, SETS, find_experiments

ROOT = Path(__file__).parents[2]

COMMANDS_S_MAX = 400.0

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600), pytest.mark.trial]


def blocks(page: Path, mark: str) -> list[str]:
    """The code blocks under `<!-- mark -->`."""
    return re.findall(rf"^<!-- {mark} -->\n```\w+\n(.*?)^```\n", page.read_text(), re.M | re.S)


def output_of(commands: str, directory: Path, toxiproxy_bin: Path) -> str:
    """What shell commands print when they run in `directory`; they have to succeed."""
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", commands],
        cwd=directory,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=COMMANDS_S_MAX,
        check=False,
        env={
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "TOXIPROXY_BIN": str(toxiproxy_bin),
        },
    )
    assert done.returncode == 0, f"{commands}\n{done.stdout[-4000:]}"
    return done.stdout


COMMANDS = [
    block
    for page in sorted((ROOT / "docs").rglob("*.md"))
    for block in blocks(page, "try in the lab")
]

EXPERIMENTS_OF = {
    "doctor": set(),
    "ring": set(),
    "run": {one.name for one in find_experiments("quick")},
    "matrix": {"matrix"},
    "soak": {"soak"},
}
"""By the lab's command that a block ends with, the experiments that it has to run."""

MARKS_OF = {
    "run": pytest.mark.thorough,
    "matrix": pytest.mark.thorough,
    "soak": pytest.mark.costly(
        "unit/chaos/experiments/catalogue/test_soak.py",
        "test_duration_determines_command_line_and_number_of_rounds",
    ),
}


def command_of(block: str) -> str:
    return re.findall(r" chaos (\w+)", block)[-1]


@pytest.mark.parametrize(
    "block",
    [pytest.param(block, marks=MARKS_OF.get(command_of(block), ())) for block in COMMANDS],
    ids=command_of,
)
def test_documented_commands_run_expected_experiments(block, tmp_path, toxiproxy_bin):
    output_of(block, tmp_path, toxiproxy_bin)
    runs = runs_in(tmp_path)
    assert {read_run(run).experiment for run in runs} == EXPERIMENTS_OF[command_of(block)]
    assert all((run / "report.html").exists() for run in runs)


@pytest.mark.costly("unit/chaos/test_cli.py", "test_report_rebuilds_index_of_complete_set")
def test_experiment_set_prints_overview_and_can_be_rechecked(tmp_path, toxiproxy_bin):
    two = "SETS['quick'] = SETS['quick']._replace(ids=('E12', 'E19'))"
    command = f'python -c "from chaos.cli import SETS, main; {two}; main()" run quick'
    output = output_of(command, tmp_path, toxiproxy_bin)
    assert "Summary of quick" in output
    first, _ = runs_in(tmp_path)
    assert "PASS" in output_of(f"python -m chaos report {first}", tmp_path, toxiproxy_bin)


def runs_in(directory: Path) -> list[Path]:
    return sorted(path.parent for path in directory.glob("chaos-runs/**/run.json"))


def test_docs_cover_every_run_command():
    assert set(map(command_of, COMMANDS)) == set(EXPERIMENTS_OF)


def test_reference_lists_all_experiments() -> None:
    page = (ROOT / "docs" / "reference/experiments.md").read_text()
    rows = re.findall(r"^\| (\w+) \| `([\w-]+)` \|", page, re.M)
    assert sorted(rows) == sorted((one.id, one.name) for one in EXPERIMENTS)
    (quick,) = re.findall(r"run quick` runs ([^.]*)\.", page)
    assert tuple(re.findall(r"E\d+", quick)) == SETS["quick"].ids
