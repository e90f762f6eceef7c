"""The plugin in projects of their own, beside other plugins."""

import coverage
import pytest

from tests.applications.running import pytest_in

PROJECT = """
import pytest, warnings
from pathlib import Path
from unittest import mock

runs = []

@pytest.fixture
def seen(request):
    Path("lock").touch(exist_ok=False)
    request.addfinalizer(Path("lock").unlink)
    return []

@pytest.fixture
async def client(dynamo_simulation):
    async with dynamo_simulation.client("n1") as client:
        yield client

class TestInClass:
    @pytest.fixture(autouse=True)
    def named(self):
        self.name = "b"

    def setup_method(self):
        self.unused = [True]

    @pytest.mark.dynamo_faults(seeds=2, pairs=0, nodes=3, faults=["delay"])
    async def test_each_run_has_new_fixtures(self, dynamo_simulation, client, seen, tmp_path):
        assert self.unused.pop()
        assert not seen and not runs and not any(tmp_path.iterdir())
        assert not isinstance(Path.home, mock.Mock)
        runs.append(mock.patch.object(Path, "home").start())
        (tmp_path / "left").touch()
        seen.append(await dynamo_simulation.under_faults(client.bucket(self.name).get("k")))

@pytest.mark.dynamo_faults(nodes=3, faults=["lose-replies"])
async def test_any_exception_fails(dynamo_simulation, client):
    print("printed once")
    await dynamo_simulation.under_faults(client.bucket("b").put("k", b"v"))

@pytest.mark.dynamo_faults(seed=3)
async def test_misspelled_marker_argument(dynamo_simulation): ...

@pytest.mark.dynamo_faults(faults="split")
async def test_non_list_faults_argument(dynamo_simulation): ...

@pytest.mark.dynamo_faults(nodes=3, faults=["ring"])
async def test_ring_fault_with_too_few_nodes(dynamo_simulation): ...

def test_blocking(dynamo_simulation):
    with dynamo_simulation.sync_client("n1") as client, dynamo_simulation.split("n1"):
        client.bucket("b").put("k", b"v")

async def test_notes(dynamo_simulation, record_property):
    record_property("colour", "green")
    warnings.warn("shown in the summary")

async def test_skipped(dynamo_simulation):
    pytest.skip("not today")

@pytest.mark.xfail(raises=KeyError, strict=True)
async def test_expected(dynamo_simulation):
    raise KeyError
"""

LATER_TESTS = """
import gc, time, weakref

class Cycle:
    def __init__(self):
        self.itself = self

kept = [Cycle()]

async def test_simulated(dynamo_simulation, monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda seconds: None)
    time.sleep(1)

def test_sleep():
    time.sleep(0)

def test_collector():
    reference = weakref.ref(kept.pop())
    gc.collect()
    assert reference() is None
"""


@pytest.mark.parametrize(
    "options",
    [
        pytest.param("--asyncio-mode=strict", marks=pytest.mark.thorough),
        "--asyncio-mode=auto -n1",
    ],
)
def test_plugin_works_with_pytest_asyncio_and_xdist(tmp_path, options):
    (tmp_path / "test_project.py").write_text(PROJECT)
    plugins = ["pytest_asyncio.plugin", "xdist.plugin"]
    output = pytest_in(
        tmp_path, *options.split(), "--tb=short", "--junitxml=out.xml", plugins=plugins
    )
    assert "5 failed, 2 passed, 1 skipped, 1 xfailed" in output, output
    assert "2 seeds passed" in output
    assert 'async with dynamo_cluster.lose_replies("n1"):' in output
    assert output.count("printed once") == 1
    assert "unknown dynamo_faults argument seed; did you mean seeds?" in output
    assert "faults must be a list" in output
    assert "requires at least 4 nodes, got 3" in output
    assert "QuorumError" in output
    assert "UserWarning: shown in the summary" in output
    assert 'name="colour" value="green"' in (tmp_path / "out.xml").read_text()
    assert "chaos/" not in output


def test_simulation_restores_stdlib_and_gc_for_later_tests(tmp_path):
    (tmp_path / "test_it.py").write_text(LATER_TESTS)
    assert "3 passed" in (output := pytest_in(tmp_path)), output


BRIEF = """
import pytest
from contextlib import suppress
from dynamo import DynamoError

brief = pytest.mark.dynamo_faults(nodes=3, faults=["lose-replies"], pairs=0, seeds=0)

def put(cluster):
    with cluster.sync_client("n1") as client, suppress(DynamoError):
        client.bucket("b").put("k", b"v")
        return True
    return False

async def put_async(cluster):
    async with cluster.client("n1") as client:
        with suppress(DynamoError):
            await client.bucket("b").put("k", b"v")
            return True
    return False
"""

# Each has one test that passes, and one that fails under a lost reply.
NEIGHBOURS = {
    "anyio": """
pytestmark = [brief, pytest.mark.anyio]

@pytest.fixture(scope="module")
def anyio_backend():
    return "asyncio"

@pytest.mark.parametrize("is_strict", [False, True])
async def test_it(dynamo_simulation, is_strict):
    assert await dynamo_simulation.under_faults(put_async(dynamo_simulation)) >= is_strict
""",
    "subtests": """
@brief
@pytest.mark.parametrize("is_strict", [False, True])
def test_it(dynamo_simulation, subtests, is_strict):
    is_stored = dynamo_simulation.under_faults(lambda: put(dynamo_simulation))
    with subtests.test("stored"):
        assert is_stored >= is_strict
""",
    "unittest": """
import unittest

@brief
class Tests(unittest.TestCase):
    @pytest.fixture(autouse=True)
    def keep(self, dynamo_simulation):
        self.cluster = dynamo_simulation

    def setUp(self):
        self.is_stored = self.cluster.under_faults(lambda: put(self.cluster))

    def test_lenient(self):
        self.assertIn(self.is_stored, (True, False))

    def test_strict(self):
        self.assertTrue(self.is_stored)
""",
    "hypothesis": """
from hypothesis import given, settings, strategies

@brief
@pytest.mark.parametrize("is_strict", [False, True])
@settings(max_examples=3, database=None, derandomize=True)
@given(is_checked=strategies.booleans())
async def test_it(dynamo_simulation, is_strict, is_checked):
    is_stored = await dynamo_simulation.under_faults(put_async(dynamo_simulation))
    assert is_stored >= (is_strict and is_checked)
""",
    "freezegun": """
import datetime, freezegun

@pytest.fixture(autouse=True)
def frozen():
    with freezegun.freeze_time("2020-02-02"):
        yield

@brief
@pytest.mark.parametrize("is_strict", [False, True])
async def test_it(dynamo_simulation, is_strict):
    assert datetime.date.today().year == 2020
    assert await dynamo_simulation.under_faults(put_async(dynamo_simulation)) >= is_strict
""",
    "proxy": """
import httpx, os

os.environ["http_proxy"] = "http://proxy.invalid"

@brief
@pytest.mark.parametrize("is_strict", [False, True])
async def test_it(dynamo_simulation, is_strict):
    async with httpx.AsyncClient() as http:
        assert (await http.get(dynamo_simulation.url("n1") + "/ping")).is_success
    assert await dynamo_simulation.under_faults(put_async(dynamo_simulation)) >= is_strict
""",
    "a thread of a wider fixture": """
from concurrent.futures import ThreadPoolExecutor

@pytest.fixture(scope="session")
def pool():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        yield pool

@brief
@pytest.mark.parametrize("is_strict", [False, True])
def test_it(dynamo_simulation, pool, is_strict):
    work = lambda: pool.submit(put, dynamo_simulation).result()
    assert dynamo_simulation.under_faults(work) >= is_strict
""",
    "a thread under a fault only": """
import asyncio

@brief
@pytest.mark.parametrize("is_strict", [False, True])
async def test_it(dynamo_simulation, is_strict):
    if not await dynamo_simulation.under_faults(put_async(dynamo_simulation)):
        assert await asyncio.to_thread(lambda: not is_strict)
""",
}


@pytest.mark.sample_cases(3)
@pytest.mark.parametrize("name", NEIGHBOURS)
def test_fault_search_works_alongside_other_libraries(tmp_path, name):
    (tmp_path / "test_it.py").write_text(BRIEF + NEIGHBOURS[name])
    output = pytest_in(tmp_path, plugins=["anyio.pytest_plugin", "_hypothesis_pytestplugin"])
    assert "1 failed, 1 passed" in output, output
    assert "every single fault at 1 request" in output
    assert "--dynamo-replay='0: lose-replies n1 at 1" in output
    assert "NeedsRealPorts" not in output
    is_on_real_time = name not in ("anyio", "hypothesis", "proxy")
    assert ("3 of 3 replays failed" in " ".join(output.split())) == is_on_real_time, output


def test_coverage_includes_lines_executed_only_under_faults(tmp_path):
    test = """
@brief
def test_it(dynamo_simulation):
    if not dynamo_simulation.under_faults(lambda: put(dynamo_simulation)):
        print("only under a fault")
"""
    (tmp_path / "test_it.py").write_text(BRIEF + test)
    output = pytest_in(tmp_path, python_options=["-m", "coverage", "run", "--include=test_it.py"])
    assert "1 passed" in output, output
    measured = coverage.CoverageData(tmp_path / ".coverage")
    measured.read()
    assert (BRIEF + test).count("\n") in measured.lines(str(tmp_path / "test_it.py"))


@pytest.mark.parametrize("prefix", ["", "async "])
def test_pdb_opens_in_failing_run(tmp_path, prefix):
    work = (
        "await run(put_async(dynamo_simulation))"
        if prefix
        else "run(lambda: put(dynamo_simulation))"
    )
    test = f"""
@brief
{prefix}def test_it(dynamo_simulation):
    run = dynamo_simulation.under_faults
    is_stored = {work}
    assert is_stored
"""
    (tmp_path / "test_it.py").write_text(BRIEF + test)
    output = pytest_in(tmp_path, "--pdb", typed="p ['local', is_stored]\nc\n")
    assert "['local', False]" in output, output
    assert "1 failed" in output
