"""The plugin changes nothing in a project until one of its fixtures is used."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]

PLAIN_TEST = "def test_plain(): ...\n"
SIMULATED_TEST = """
async def test_simulated(dynamo_simulation):
    async with dynamo_simulation.client("n1") as client:
        await client.bucket("b").put("k", b"v")
"""

OLD_PLUGGY = """
import pytest

def hookimpl(function=None, hookwrapper=False, tryfirst=False, trylast=False, new=pytest.hookimpl):
    return new(function, hookwrapper=hookwrapper, tryfirst=tryfirst, trylast=trylast)

pytest.hookimpl = hookimpl
"""

# Lets pytest see one distribution, whose entry point and files are those of the wheel.
LAUNCHER = """
import importlib.metadata, sys, pytest

ours = importlib.metadata.Distribution.at(sys.argv.pop(1))
importlib.metadata.distributions = lambda: [ours]
sys.exit(pytest.main())
"""


@pytest.fixture
def run_pytest(tmp_path):
    """Runs pytest in a project with the given files, and returns its output."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    [(name, module)] = settings["project"]["entry-points"]["pytest11"].items()
    wheel = settings["tool"]["hatch"]["build"]["targets"]["wheel"]
    installed = {
        "METADATA": "Name: dynamo-kv\nVersion: 1\n",
        "entry_points.txt": f"[pytest11]\n{name} = {module}\n",
        "RECORD": "".join(f"{package}/__init__.py,,\n" for package in wheel["packages"]),
    }
    info, project = tmp_path / "dynamo_kv-1.dist-info", tmp_path / "project"
    write(info, installed)
    write(tmp_path, {f"{package}/__init__.py": "" for package in wheel["packages"]})
    path = os.pathsep.join(str(ROOT / folder) for folder in wheel["dev-mode-dirs"])

    def run(files, *arguments, **variables):
        write(project, files)
        inherited = {key: value for key, value in os.environ.items() if "PYTEST" not in key}
        done = subprocess.run(
            [sys.executable, "-c", LAUNCHER, info, "-q", *arguments],
            cwd=project,
            env=inherited | {"PYTHONPATH": path, "COLUMNS": "200"} | variables,
            capture_output=True,
            text=True,
        )
        return done.stdout + done.stderr

    return run


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def test_plugin_defers_package_imports_until_used(run_pytest):
    test = """
import sys

def test_other(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("dynamo")
    assert not {name for name in sys.modules if name.startswith(("chaos", "dynamo", "aiohttp"))}
"""
    assert "1 passed" in (output := run_pytest({"test_it.py": test})), output


def test_pytest_does_not_rewrite_the_package(run_pytest):
    test = """
import chaos.errors, dynamo.errors

def test_loaders():
    for module in (chaos.errors, dynamo.errors):
        assert type(module.__spec__.loader).__name__ == "SourceFileLoader"
"""
    assert "1 passed" in (output := run_pytest({"test_it.py": test})), output


def test_old_pytest_fails_only_tests_that_use_fixture(run_pytest):
    files = {"old_pluggy.py": OLD_PLUGGY, "test_it.py": PLAIN_TEST + SIMULATED_TEST}
    output = run_pytest(files, "-p", "old_pluggy")
    assert "1 passed, 1 error" in output, output
    assert "too old for the dynamo_simulation fixture" in output


@pytest.mark.parametrize("mode", ["prepend", "importlib"])
def test_fixture_works_when_project_has_own_chaos_package(run_pytest, mode):
    test = """
import pytest
from . import helpers

@pytest.fixture
def seen():
    return []

@pytest.mark.dynamo_faults(seeds=2, pairs=0, nodes=3, faults=["delay"])
async def test_each_run_has_new_fixtures(dynamo_simulation, seen):
    assert not seen
    async with dynamo_simulation.client("n1") as client:
        seen.append(await dynamo_simulation.under_faults(client.bucket("b").get("k")))
"""
    files = {"__init__.py": "", "helpers.py": "", "test_it.py": test + PLAIN_TEST}
    files = {f"tests/chaos/{name}": text for name, text in files.items()}
    output = run_pytest(files, f"--import-mode={mode}", PYTHONSAFEPATH="1")
    assert "2 passed" in output, output


@pytest.mark.parametrize("module", ["chaos/errors.py", "dynamo/tables.py"])
def test_shadowing_package_is_reported_with_a_working_fix(run_pytest, module):
    folder = f"tests/{Path(module).parent}"
    files = {f"{folder}/__init__.py": "", f"tests/{module}": ""}
    output = run_pytest(files | {f"{folder}/test_it.py": PLAIN_TEST + SIMULATED_TEST})
    assert "1 passed, 1 error" in output, output
    assert f"{folder}; rename it, or add an __init__.py" in output
    assert "2 passed" in (output := run_pytest({"tests/__init__.py": ""})), output


@pytest.mark.sample_cases(2)
@pytest.mark.parametrize(
    ("conftest", "options", "variables"),
    [
        ("", "-p chaos.pytest_plugin", {}),
        ("", "-p chaos.pytest_plugin -p no:dynamo", {}),
        ("", "-p dynamo", {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}),
        ("pytest_plugins = ['chaos.pytest_plugin']", "", {}),
        ("pytest_plugins = ['chaos.pytest_plugin']", "-p no:dynamo", {}),
    ],
)
def test_plugin_can_be_loaded_by_name(run_pytest, conftest, options, variables):
    files = {"conftest.py": conftest, "test_it.py": SIMULATED_TEST}
    output = run_pytest(files, *options.split(), "--dynamo-seeds=1", **variables)
    assert "1 passed" in output, output


def test_pytest_starts_when_packages_are_already_imported(run_pytest):
    files = {"test_plain.py": PLAIN_TEST, "early/sitecustomize.py": "import chaos, dynamo"}
    path = os.pathsep.join(["early", str(ROOT), str(ROOT / "chaos/testing/plugin")])
    assert "1 passed" in run_pytest(files, "-Werror", PYTHONPATH=path)


def test_plugin_can_be_disabled(run_pytest):
    output = run_pytest({"test_it.py": "def test_it(dynamo_cluster): ..."}, "-p", "no:dynamo")
    assert "fixture 'dynamo_cluster' not found" in output


def test_the_marker_without_the_fixture_fails(run_pytest):
    output = run_pytest({"test_it.py": f"import pytest\n@pytest.mark.dynamo_faults\n{PLAIN_TEST}"})
    assert "1 failed" in output, output
    assert "requires the dynamo_simulation fixture" in output
