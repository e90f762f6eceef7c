"""The pytest plugin, which pytest loads in every project that has this package installed.

It is installed as a top-level module, since a project may have a `chaos` or `dynamo` of its own. It
imports neither until a test uses one of its fixtures, and it must load under any pytest.
"""

from __future__ import annotations

import inspect
import sys
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from pkgutil import iter_modules
from typing import Any, Final, NoReturn

import pluggy
import pytest

_SIMULATION_FIXTURE: Final = "dynamo_simulation"
_INCOMPLETE_PROPERTY: Final = "dynamo_search_incomplete"

_LANDMARKS: Final = {"dynamo": "rpc/wire.py", "chaos": "testing/breakable.py"}
"""For each of our packages, a file that distinguishes it from others with the same name."""


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the command-line options of the fault search."""
    _keep_packages_from_rewriting(pluginmanager)

    def positive_number(text: str) -> int:
        return whole_number(text) or int("")

    def whole_number(text: str) -> int:
        return int(text if text.isdigit() else "")

    add = parser.getgroup("dynamo", "Dynamo fault search").addoption
    add(
        "--dynamo-budget",
        type=positive_number,
        metavar="S",
        help="Time budget for each test's fault search, in seconds. Overrides budget_s.",
    )
    add(
        "--dynamo-require-complete",
        action="store_true",
        help="Fail a test, instead of warning, if the time budget cuts its fault search short.",
    )
    add(
        "--dynamo-seeds",
        type=positive_number,
        metavar="N",
        help="Number of random fault cases for each test. Overrides seeds.",
    )
    add(
        "--dynamo-first-seed",
        type=whole_number,
        default=0,
        metavar="N",
        help="First random seed. Default: 0.",
    )
    add(
        "--dynamo-keep-going",
        action="store_true",
        help="Continue after a failure, and report the number of failing runs.",
    )
    add(
        "--dynamo-replay", metavar="RUN", help="Replay only this run, copied from a failure report."
    )
    parser.addini(
        "dynamo_report_observers",
        "Modules whose pytest_runtest_makereport hooks never fail a test. They see one result for"
        " each test, instead of one for each run of a fault search.",
        type="args",
    )
    parser.addini(
        "dynamo_isolate",
        "Execute each run of a fault search in a forked process. If false, the runs share globals"
        " and wider-scoped fixtures with each other and with later tests. Default: true.",
        type="bool",
        default=True,
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker `dynamo_faults`."""
    config.addinivalue_line(
        "markers",
        "dynamo_faults(faults=[KIND, ...], kill_caller=False, nodes=5, base_port=PORT, pairs=40,"
        " seeds=20, budget_s=90, require_complete=False, timeout_s=600, isolate=True): configure"
        " the fault search for a test that uses the dynamo_simulation fixture.",
    )


@pytest.fixture
def dynamo_cluster(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> object:
    """A real five-node cluster with fault injection. Each test starts with no faults or data."""
    _prepare_imports("dynamo_cluster")
    from chaos.testing.fixtures.cluster import reset_or_start_cluster

    return reset_or_start_cluster(pytestconfig, tmp_path_factory)


@pytest.fixture
def dynamo_simulation(request: pytest.FixtureRequest) -> object:
    """A simulated five-node cluster. With `under_faults`, reruns the test under many faults."""
    if not _is_simulated(request.node):
        _fail(f"declare {_SIMULATION_FIXTURE} as an argument instead of using getfixturevalue")
    from chaos.testing.fixtures.item_run import get_fixture_value

    return get_fixture_value(request.node)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Register the hooks of simulated tests, so that they see all fixtures being set up."""
    if any(map(_is_simulated, session.items)):
        with suppress(pytest.fail.Exception):  # each of these tests fails with this error later
            _register_hooks(session.config)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail a simulated test whose hooks cannot be registered."""
    if _is_simulated(item):
        _register_hooks(item.config)


def _register_hooks(config: pytest.Config) -> None:
    _prepare_imports(_SIMULATION_FIXTURE)
    from chaos.testing.fixtures import hooks

    if not config.pluginmanager.is_registered(hooks):
        config.pluginmanager.register(hooks)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fail a test whose marker would have no effect."""
    if any(marker.name == "dynamo_faults" for marker in item.own_markers) and not _is_simulated(
        item
    ):
        _fail(f"the dynamo_faults marker requires the {_SIMULATION_FIXTURE} fixture")


def pytest_terminal_summary(terminalreporter: Any) -> None:  # noqa: ANN401  no type in pytest 8.3
    """Print what each passing search has covered, and warn about the incomplete ones."""

    def format_property(wanted: str) -> str:
        return "\n".join(
            f"{report.nodeid}: {text}"
            for report in terminalreporter.stats.get("passed", ())
            for name, text in report.user_properties
            if name == wanted
        )

    if summaries := format_property(_SIMULATION_FIXTURE):
        terminalreporter.write_sep("-", _SIMULATION_FIXTURE)
        terminalreporter.write_line(summaries)
    # This is not a Python warning, which a project's filters could hide or turn into a failure.
    if shortfalls := format_property(_INCOMPLETE_PROPERTY):
        terminalreporter.write_sep("=", "WARNING: incomplete fault search", yellow=True, bold=True)
        terminalreporter.write_line(shortfalls, yellow=True)
        terminalreporter.write_line(
            "Increase --dynamo-budget, or pass --dynamo-require-complete to fail these tests."
        )


def _is_simulated(item: pytest.Item) -> bool:
    return isinstance(item, pytest.Function) and _SIMULATION_FIXTURE in item.fixturenames


def _keep_packages_from_rewriting(pluginmanager: pytest.PytestPluginManager) -> None:
    """Exempt our packages from assertion rewriting, so that they load from cached bytecode.

    pytest marks every package in a distribution that provides a plugin for assertion rewriting,
    which parses its modules. There is no public interface for removing the mark.
    """
    hook = getattr(pluginmanager, "rewrite_hook", None)
    getattr(hook, "_must_rewrite", set()).difference_update(_LANDMARKS)
    getattr(hook, "_marked_for_rewrite_cache", {}).clear()


def _prepare_imports(fixture: str) -> None:
    """Make the fixture's modules importable, or fail the test with the reason."""
    if sys.platform == "win32":
        _fail(
            f"the fixture {fixture} requires Linux or macOS; on Windows, run the tests in WSL 2"
            " (install that with `wsl --install`) or in a container"
        )
    has_wrappers = "wrapper" in inspect.signature(pytest.hookimpl).parameters
    if not hasattr(pytest, "StashKey") or (fixture == _SIMULATION_FIXTURE and not has_wrappers):
        _fail(
            f"pytest {pytest.__version__} with pluggy {pluggy.__version__} is too old for the"
            f" {fixture} fixture; run `pip install --upgrade pytest pluggy`"
        )
    for package, landmark in _LANDMARKS.items():
        places = _locate(package)
        if any((Path(place) / landmark).exists() for place in places):
            continue
        if package != "chaos" or not _share_name_chaos(places):
            _fail(
                f"the {fixture} fixture requires dynamo-kv's `{package}` package, which is"
                f" shadowed by {', '.join(places)}; rename it, or add an __init__.py to its parent"
                " directory"
            )


def _locate(package: str) -> list[str]:
    """The directories of the package that `import` would load, or the file of a plain module."""
    if module := sys.modules.get(package):
        return list(
            getattr(module, "__path__", [getattr(module, "__file__", None) or repr(module)])
        )
    spec = find_spec(package)
    return list(spec.submodule_search_locations or [str(spec.origin)]) if spec else []


def _share_name_chaos(places: list[str]) -> bool:
    """Add our modules to the project's own package `chaos`. False if their names collide."""
    here = Path(__file__).parent
    ours = str(here / "chaos" if (here / "chaos").is_dir() else here.parents[1])  # or in a checkout
    our_names = {module.name for module in iter_modules([ours])} - {"__main__"}
    is_package = all(Path(place).is_dir() for place in places)
    if not is_package or any(module.name in our_names for module in iter_modules(places)):
        return False
    import_module("chaos").__path__ = [*places, ours]
    return True


def _fail(message: str) -> NoReturn:
    pytest.fail(message, pytrace=False)
