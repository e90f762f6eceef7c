"""A fault search does not hide a race, a failed soft assertion or an exhausted time budget."""

import asyncio
import re

from dynamo import JSON
from tests.applications.running import passes, pytest_in

PRELUDE = """
import pytest
from dynamo.errors import DynamoError

pytestmark = pytest.mark.dynamo_faults(nodes=3, faults=["lose-replies"], pairs=0, seeds=0)

async def is_acknowledged(cluster):
    async def put():
        try:
            await client.bucket("b").put("k", b"v")
        except DynamoError:
            return False
        return True

    async with cluster.client("n1") as client:
        return await cluster.under_faults(put())
"""

SOFT_ASSERTION_PLUGIN = """
import pytest

recorded = {"call": [], "report": []}

@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    yield
    assert not recorded["call"]

@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if recorded["report"]:
        report.outcome, report.longrepr = "failed", recorded["report"].pop()
    return report
"""

SOFT_ASSERTIONS = """
from conftest import recorded

@pytest.mark.parametrize("hook", recorded)
async def test_fault(dynamo_simulation, hook):
    if not await is_acknowledged(dynamo_simulation):
        recorded[hook].append("the write failed")

async def test_teardown(dynamo_simulation, request):
    request.addfinalizer(lambda: recorded["report"].append("the cleanup failed"))
    await is_acknowledged(dynamo_simulation)

async def test_skip(dynamo_simulation):
    recorded["report"].append("failed before the skip")
    pytest.skip()

async def test_correct(dynamo_simulation):
    await is_acknowledged(dynamo_simulation)
"""

REPORT_HOOK = """
import pytest

recorded = []

@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.when == "call":
        {statement}
    return report
"""

REPORT_STATEMENTS = {
    "observer": "with open('outcomes', 'a') as file: print(report.outcome, file=file)",
    "declared": "with open('outcomes', 'a') as file: print(vars(report)['outcome'], file=file)",
    "direct": "if recorded: report.outcome = 'failed'",
    "indirect": "if recorded: vars(report).update(outcome='failed')",
}

REPORTED_TESTS = """
@pytest.mark.parametrize("plugin", ["direct", "indirect"])
async def test_fault(dynamo_simulation, plugin):
    if not await is_acknowledged(dynamo_simulation):
        __import__(plugin).recorded.append("the write failed")
"""

BUDGETS = """
async def test_complete(dynamo_simulation):
    await is_acknowledged(dynamo_simulation)

@pytest.mark.dynamo_faults(budget_s=1e-6)
async def test_short(dynamo_simulation):
    await is_acknowledged(dynamo_simulation)

@pytest.mark.dynamo_faults(budget_s=1e-6, require_complete=True)
async def test_required(dynamo_simulation):
    await is_acknowledged(dynamo_simulation)

@pytest.mark.dynamo_faults(budget_s=1e-6, require_complete=False)
async def test_waived(dynamo_simulation):
    await is_acknowledged(dynamo_simulation)
"""


def failed_tests(output):
    return set(re.findall(r"FAILED test_it.py::test_(\S+)", output))


def test_soft_assertion_fails_the_search(tmp_path):
    (tmp_path / "conftest.py").write_text(SOFT_ASSERTION_PLUGIN)
    (tmp_path / "test_it.py").write_text(PRELUDE + SOFT_ASSERTIONS)
    output = pytest_in(tmp_path)
    assert failed_tests(output) == {"fault[call]", "fault[report]", "teardown", "skip"}, output
    assert output.count("The test fails under this fault") == 2
    assert "the cleanup failed" in output
    assert "1 passed" in output


def test_only_soft_assertion_hooks_see_the_reports_of_individual_runs(tmp_path):
    for name, statement in REPORT_STATEMENTS.items():
        (tmp_path / f"{name}.py").write_text(REPORT_HOOK.format(statement=statement))
    (tmp_path / "conftest.py").write_text(f"pytest_plugins = {[*reversed(REPORT_STATEMENTS)]}")
    (tmp_path / "test_it.py").write_text(PRELUDE + REPORTED_TESTS)
    output = pytest_in(tmp_path, "-o", "dynamo_report_observers=declared")
    assert (tmp_path / "outcomes").read_text().split() == ["failed"] * 4, output


def test_exhausted_budget_warns_unless_a_complete_search_is_required(tmp_path):
    (tmp_path / "test_it.py").write_text(PRELUDE + BUDGETS)
    output = pytest_in(tmp_path)
    assert failed_tests(output) == {"required"}, output
    warning = output.partition("WARNING: incomplete fault search")[2]
    assert "test_short" in warning
    assert "test_complete" not in warning
    required = pytest_in(tmp_path, "--dynamo-require-complete")
    assert failed_tests(required) == {"short", "required", "waived"}
    in_ci = pytest_in(tmp_path, "-k", "short or waived", CI="true")
    assert failed_tests(in_ci) == {"short"}


def test_callers_that_share_a_client_race_only_under_faults():
    async def test(simulation):
        async with simulation.client("n1") as client:
            bucket = client.bucket("b", codec=JSON, resolve=max)

            def increments(key):
                return [bucket.update(key, lambda count: (count or 0) + 1) for _ in range(2)]

            assert await simulation.under_faults(*increments("a")) == [1, 1]
            assert await asyncio.gather(*increments("b")) == [1, 2]

    passes(test)
