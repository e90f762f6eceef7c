"""Which simulated tests share state with pytest's process, and which run in forks."""

from tests.applications.running import pytest_in

COMMON = """
import os, random, threading, pytest
from contextlib import suppress
from pathlib import Path
from dynamo import DynamoError

events = []
BRIEF = dict(nodes=3, faults=["lose-request"], pairs=0, seeds=0)

@pytest.fixture(scope="module")
def server():
    stop = threading.Event()
    threading.Thread(target=stop.wait).start()
    yield []
    stop.set()

@pytest.fixture
def counted(tmp_path):
    events.append("setup")
    yield
    events.append("teardown")

async def read(cluster):
    async with cluster.client("n1") as client:
        with suppress(DynamoError):
            await client.bucket("b").get("k")

def take_events():
    taken, events[:] = events[:], []
    return taken
"""

WITHOUT_SEARCH = """
async def test_async(dynamo_simulation, counted, server):
    await read(dynamo_simulation)
    server.append("async")
    Path("once").touch(exist_ok=False)

def test_blocking(dynamo_simulation, counted, server):
    with dynamo_simulation.sync_client("n1") as client:
        client.bucket("b").get("k")
    server.append("blocking")

async def test_fails(dynamo_simulation, server):
    server.append("fails")
    raise KeyError("expected")

def test_module_fixture_is_shared(server):
    assert server == ["async", "blocking", "fails"]

async def test_search_is_not_reached(dynamo_simulation):
    if os.environ.get("NEVER_SET"):
        await dynamo_simulation.under_faults(read(dynamo_simulation))
    events.append("not reached")

@pytest.mark.dynamo_faults(isolate=True)
async def test_isolated_on_request(dynamo_simulation):
    events.append("isolated")

def test_afterwards():
    assert take_events() == ["setup", "teardown"] * 2 + ["not reached"]
    assert random.getstate() != random.Random(0).getstate(), "the run's seed has leaked"
"""

SEARCHES = """
class Harness:
    async def run(self, cluster):
        await cluster.under_faults(read(cluster))
        pytest.skip("one run is enough")

@pytest.fixture
def harness():
    return Harness()

async def test_search_in_a_helper(dynamo_simulation, harness):
    events.append("helper")
    await harness.run(dynamo_simulation)

@pytest.mark.dynamo_faults(**BRIEF)
async def test_default(dynamo_simulation):
    events.append("default")
    await dynamo_simulation.under_faults(read(dynamo_simulation))

@pytest.mark.dynamo_faults(**BRIEF, isolate=False)
def test_shared(dynamo_simulation, tmp_path):
    events.append("shared")
    (tmp_path / "new").touch(exist_ok=False)
    with dynamo_simulation.sync_client("n1") as client, suppress(DynamoError):
        dynamo_simulation.under_faults(lambda: client.bucket("b").get("k"))

@pytest.mark.dynamo_faults(**BRIEF, isolate=True)
async def test_isolated(dynamo_simulation):
    events.append("isolated")
    await dynamo_simulation.under_faults(read(dynamo_simulation))

def test_afterwards():
    assert events.count("shared") > 1
    print("visible:", sorted(set(events)))
"""

HANGS = """
@pytest.mark.dynamo_faults(isolate=False, timeout_s=1, nodes=3)
def test_hangs(dynamo_simulation):
    threading.Event().wait()
"""


def run_tests(directory, tests, *options):
    (directory / "test_it.py").write_text(COMMON + tests)
    return pytest_in(directory, "-rP", *options)


def test_ordinary_test_runs_once_and_keeps_its_changes(tmp_path):
    output = run_tests(tmp_path, WITHOUT_SEARCH)
    assert "1 failed, 6 passed" in output, output
    assert "KeyError: 'expected'" in output


def test_fault_search_is_isolated_unless_marker_opts_out(tmp_path):
    output = run_tests(tmp_path, SEARCHES)
    assert "4 passed, 1 skipped" in output, output
    assert "visible: ['shared']" in output


def test_marker_overrides_ini_option_that_disables_isolation(tmp_path):
    output = run_tests(tmp_path, SEARCHES, "-o", "dynamo_isolate=false")
    assert "4 passed, 1 skipped" in output, output
    assert "visible: ['default', 'helper', 'shared']" in output


def test_invalid_ini_option_is_rejected(tmp_path):
    output = run_tests(
        tmp_path, "def test_it(dynamo_simulation): ...", "-o", "dynamo_isolate=maybe"
    )
    assert "dynamo_isolate must be true or false" in output, output


def test_hanging_test_times_out_without_process_isolation(tmp_path):
    output = run_tests(tmp_path, HANGS)
    assert "Hang: the test was still waiting here" in output, output
