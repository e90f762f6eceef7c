"""Runs an application's test: in this process, behind real ports, or through pytest."""

import inspect
import os
import subprocess
import sys
from pathlib import Path

from chaos.testing.runs.cases import RunOutcome, parse_replay
from chaos.testing.runs.failures import Hang, make_failure_outcome
from chaos.testing.runs.runner import Runner
from chaos.testing.search.search import Search
from chaos.testing.search.settings import SearchSettings

ROOT = Path(__file__).parents[2]
NODES = SearchSettings().node_names


def case_of(faults):
    return parse_replay(f"0: {faults}", NODES)[0]


def run_cases(test, cases, timeout_s, *, nodes=NODES, base_port=0, real_ports=False):
    """On virtual time the test runs in this process, so its closures can be inspected."""

    def on_stage(stage):
        try:
            if inspect.iscoroutinefunction(test):
                stage.run_async(test)
            else:
                stage.run_blocking(lambda: test(stage.fixture))
        except (Exception, Hang) as error:
            return make_failure_outcome(error)
        return RunOutcome()

    with Runner(nodes, base_port) as runner:
        if real_ports:
            runner.use_real_ports("the test says so")
        return [runner.run(on_stage, case, timeout_s, forks=real_ports) for case in cases]


def run_case(test, case, timeout_s, **options):
    return run_cases(test, [case], timeout_s, **options)[0]


def run(test, faults="", timeout_s=200, **options):
    return run_case(test, case_of(faults), timeout_s, **options)


def passes(test, faults="", **options):
    done = run(test, faults, **options)
    assert done.error is None, (done.error, done.outcome.signature)
    return done


def search_of(test, **given):
    """A search whose budget never runs out."""
    settings = SearchSettings(nodes=3, **given)
    return Search(
        lambda case, timeout_s: run_case(test, case, timeout_s, nodes=settings.node_names),
        settings,
        lambda: 0.0,
    )


def pytest_in(directory, *arguments, plugins=(), python_options=(), typed="", **variables):
    """Its output. Only the named plugins are loaded besides this one."""
    chosen = [word for name in ("chaos.pytest_plugin", *plugins) for word in ("-p", name)]
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT), "COLUMNS": "120"}
    done = subprocess.run(
        [sys.executable, *python_options, "-m", "pytest", "-q", *chosen, *arguments],
        cwd=directory,
        env={**os.environ, **variables},
        input=typed,
        capture_output=True,
        text=True,
    )
    return done.stdout + done.stderr
