"""The pytest plugin, which pytest loads in every project that has this package installed.

To keep that cheap, it imports nothing else of the package until a test uses one of its fixtures.
"""

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from chaos.fixtures.simulation import SimulatedTest

_SIMULATION_FIXTURE: Final = "dynamo_simulation"
_TEST_STASH_KEY: Final["pytest.StashKey[SimulatedTest]"] = pytest.StashKey()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the command-line options of the fault search."""

    def positive_number(text: str) -> int:
        return whole_number(text) or int("")

    def whole_number(text: str) -> int:
        return int(text if text.isdigit() else "")

    add = parser.getgroup("dynamo", "faults of a Dynamo cluster").addoption
    add("--dynamo-seeds", type=positive_number, metavar="N", help="search N seeds in each test")
    add("--dynamo-first-seed", type=whole_number, default=0, metavar="N", help="begin at seed N")
    add("--dynamo-keep-going", action="store_true", help="count all seeds that fail")
    add("--dynamo-replay", metavar="RUN", help="repeat the run that a failure has printed")


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker `dynamo_faults`."""
    config.addinivalue_line(
        "markers",
        "dynamo_faults(seeds=20, nodes=5, faults=[VERB, ...], timeout_s=600): how a test with the"
        " fixture dynamo_simulation is searched",
    )


@pytest.fixture
def dynamo_cluster(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> object:
    """Five real nodes that the test can break. They are healed and empty when it begins."""
    from chaos.fixtures.cluster import empty_cluster

    return empty_cluster(pytestconfig, tmp_path_factory)


@pytest.fixture
def dynamo_simulation() -> object:
    """Five nodes on virtual time. The test runs many times, under drawn faults."""
    from chaos.fixtures.per_run import CLUSTER

    return CLUSTER


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_fixture_setup(
    fixturedef: "pytest.FixtureDef[Any]", request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """Defer the fixtures of a simulated test, so that each run of the test sets them up again."""
    if fixturedef.scope != "function" or _SIMULATION_FIXTURE not in request.fixturenames:
        return (yield)
    from chaos.fixtures.simulation import deferred

    with deferred(fixturedef, request):
        return (yield)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Save the function of a simulated test before another plugin wraps it."""
    __tracebackhide__ = True
    if isinstance(item, pytest.Function) and _SIMULATION_FIXTURE in item.fixturenames:
        from chaos.fixtures.simulation import SimulatedTest

        item.stash[_TEST_STASH_KEY] = SimulatedTest(item)
    elif any(marker.name == "dynamo_faults" for marker in item.own_markers):
        pytest.fail(
            f"the marker dynamo_faults needs the fixture {_SIMULATION_FIXTURE}", pytrace=False
        )
    return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a simulated test, in place of pytest or its plugin for asyncio."""
    __tracebackhide__ = True
    if _TEST_STASH_KEY not in pyfuncitem.stash:
        return None
    pyfuncitem.stash[_TEST_STASH_KEY].run()
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attach the search's result to the test report, so that it also reaches xdist's controller."""
    report = yield
    if report.when == "call" and (test := item.stash.get(_TEST_STASH_KEY, None)):
        del item.stash[_TEST_STASH_KEY]
        if test.report and (add_section := getattr(report.longrepr, "addsection", None)):
            add_section(_SIMULATION_FIXTURE, test.report)
        elif test.summary and report.passed:
            report.user_properties.append((_SIMULATION_FIXTURE, test.summary))
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:  # noqa: ANN401  no type in pytest 8.3
    """Print, for each simulated test that passed, how many seeds and requests faults affected."""
    lines = [
        f"{report.nodeid}: {summary}"
        for report in terminalreporter.stats.get("passed", ())
        for name, summary in report.user_properties
        if name == _SIMULATION_FIXTURE
    ]
    if lines:
        terminalreporter.write_sep("-", _SIMULATION_FIXTURE)
        terminalreporter.write_line("\n".join(lines))
