"""Makes every quick test depend on the code alone. `tests/conftest.py` loads it first.

* `caller.py`: no test inherits the product's variables, colours, a locale or signal dispositions.
  A quick test inherits next to no variable at all, and has an empty home.
* `clock.py`: its time begins on a fixed date, and passes only while the process is idle.
* `guard.py`: it fails if it uses the network, the terminal, another process or a real clock.
* A Lua script has 50 times its usual CPU time, unless the test is marked `script_limit`.

The tests in `tests/chaos` are quick but use real nodes, so they are isolated like slow tests.
"""

from contextlib import ExitStack, nullcontext
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from unittest import mock

import pytest

from tests.isolation import caller, idleness
from tests.isolation.clock import IdleClock
from tests.isolation.guard import Guard

_SIMULATIONS = Path(__file__).parents[1] / "simulation"
"""These tests bring their own virtual time, which refuses every other clock."""

_CHAOS_TESTS = Path(__file__).parents[1] / "chaos"

_SCRIPT_PATIENCE = 50

_OPEN_FILES_MIN = 1024
"""The usual limit on Linux. A macOS terminal allows only 256."""

_OWN_WARNINGS = (
    "error::dynamo.UsageWarning",
    "error::dynamo.StandInWarning",
    "ignore::dynamo.StandInWarning:chaos",
    "ignore:unconfirmed-change:dynamo.UsageWarning:chaos",
    "error:the password in:UserWarning",
    "error:only the first line of the login file:UserWarning",
)

_CALLER_VARIABLES = caller.disinherit()

_UNDO = pytest.StashKey[ExitStack]()
GUARD = pytest.StashKey[Guard]()


def pytest_configure(config):
    for rule in _OWN_WARNINGS:
        config.addinivalue_line("filterwarnings", rule)
    import_module("dynamo.system.processes").raise_open_file_limit(_OPEN_FILES_MIN)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    """Pass the caller's variables to an xdist worker, which inherits the reset environment."""
    node.workerinput["caller_variables"] = _CALLER_VARIABLES


@pytest.hookimpl(wrapper=True, specname="pytest_collection")
def pytest_collection_without_the_callers_home():
    with caller.quick_environment():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item):
    item.stash[_UNDO] = undo = ExitStack()
    if not item.get_closest_marker("script_limit"):
        undo.enter_context(_extend_script_limit())
    if item.get_closest_marker("quick") and not item.path.is_relative_to(_CHAOS_TESTS):
        clock = IdleClock()
        item.stash[GUARD] = guard = Guard(clock.sockets)
        undo.enter_context(caller.quick_environment())
        undo.enter_context(guard.installed())
        if idleness.IS_OBSERVABLE and not item.path.is_relative_to(_SIMULATIONS):
            undo.enter_context(clock.installed())
    else:
        from_controller = getattr(item.config, "workerinput", {})
        variables = from_controller.get("caller_variables", _CALLER_VARIABLES)
        undo.enter_context(caller.slow_environment(variables))
    return (yield from _run_phase(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    return (yield from _run_phase(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    with item.stash.get(_UNDO, ExitStack()):
        return (yield from _run_phase(item))


def _run_phase(item):
    """A refusal is reported in place of whatever became of it."""
    try:
        return (yield)
    finally:
        if guard := item.stash.get(GUARD, None):
            guard.raise_refusal()


def _extend_script_limit():
    """Charge less for a second of CPU. A slower clock would not do, since Lua reads its own."""
    if find_spec("dynamo.features") is None:  # `.ci/bare` has deleted them
        return nullcontext()
    sandbox = import_module("dynamo.features.redis.lua.sandbox")  # not before `disinherit`
    return mock.patch.object(sandbox, "_STEPS_PER_S", sandbox._STEPS_PER_S // _SCRIPT_PATIENCE)
