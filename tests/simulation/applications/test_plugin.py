"""The plugin in projects of their own, and the examples of the manual."""

import os
import re
import shlex
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]

PROJECT = """
import pytest

events = []

@pytest.fixture
def seen():
    events.append("set up")
    yield []
    events.append("torn down")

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

    @pytest.mark.dynamo_faults(seeds=2, nodes=3, faults=["delay"])
    async def test_each_run_has_new_fixtures(self, dynamo_simulation, client, seen):
        assert self.unused.pop()
        assert not seen and events.count("set up") == events.count("torn down") + 1
        seen.append(await dynamo_simulation.under_faults(client.bucket(self.name).get("k")))

@pytest.mark.dynamo_faults(nodes=3, faults=["lose-replies"])
async def test_any_exception_fails(dynamo_simulation, client):
    print("printed once")
    await dynamo_simulation.under_faults(client.bucket("b").put("k", b"v"))

@pytest.mark.dynamo_faults(seed=3)
async def test_misspelled(dynamo_simulation): ...

@pytest.mark.dynamo_faults(faults="split")
async def test_no_list(dynamo_simulation): ...

@pytest.mark.dynamo_faults(nodes=3, faults=["ring"])
async def test_small_ring(dynamo_simulation): ...

def test_blocking(dynamo_simulation): ...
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


def pytest_in(directory, *arguments, plugins=(), **variables):
    """Its output. Only the named plugins are loaded besides this one."""
    chosen = [word for name in ("chaos.pytest_plugin", *plugins) for word in ("-p", name)]
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT), "COLUMNS": "120"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *chosen, *arguments],
        cwd=directory,
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
    )
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    "options",
    [
        pytest.param("--asyncio-mode=strict", marks=pytest.mark.thorough),
        "--asyncio-mode=auto -n1",
    ],
)
def test_it_works_beside_other_plugins(tmp_path, options):
    (tmp_path / "test_project.py").write_text(PROJECT)
    plugins = ["pytest_asyncio.plugin", "xdist.plugin"]
    said = pytest_in(tmp_path, *options.split(), "--tb=short", plugins=plugins)
    assert "5 failed, 1 passed" in said, said
    assert "2 seeds passed" in said
    assert 'async with dynamo_cluster.lose_replies("n1"):' in said
    assert said.count("printed once") == 1
    assert "no argument seed; did you mean seeds?" in said
    assert "faults of dynamo_faults is a list" in said
    assert "needs 4 nodes or more, not 3" in said
    assert "must be `async def`" in said
    assert "chaos/" not in said


def test_later_tests_have_the_real_functions_and_a_working_collector(tmp_path):
    (tmp_path / "test_it.py").write_text(LATER_TESTS)
    assert "3 passed" in (said := pytest_in(tmp_path)), said


def test_the_examples_find_each_mistake_and_replay_it_in_another_process(tmp_path):
    cache = ["-o", f"cache_dir={tmp_path}"]
    said = pytest_in(ROOT, "docs/examples", "-k", "mistaken", *cache, PYTHONHASHSEED="1")
    assert "3 failed" in said, said
    assert said.count("The test fails under this fault (seed") == 3

    command = shlex.split(re.findall(r"^    pytest (.*)", said, re.M)[0])
    replayed = pytest_in(ROOT, *command, *cache, PYTHONHASHSEED="2")
    assert "1 failed" in replayed
    assert "Its trace is the recorded one." in replayed

    missed = pytest_in(ROOT, command[0], "--dynamo-replay=0: kill n1 at 999 for 1s", *cache)
    assert "the replay passed, in which 0 requests met a fault" in missed

    again = pytest_in(ROOT, command[0], *cache)
    assert "as in the last session" in again


def test_the_first_test_of_the_manual_fails_and_its_mend_passes(tmp_path):
    manual = (ROOT / "docs/learn/your-tests.md").read_text()
    test, mend, *_ = re.findall(r"```python\n(.*?)```", manual, re.S)
    (tmp_path / "test_cart.py").write_text(test)
    mended = re.sub(r" *carts = .*\n", textwrap.indent(mend, " " * 8), test)
    (tmp_path / "test_mended.py").write_text(mended)
    said = pytest_in(tmp_path, "--dynamo-seeds=5")
    assert "1 failed, 1 passed" in said, said
    assert re.findall(r"async with dynamo_cluster.*", manual)[0] in said


@pytest.mark.parametrize("seeds", [5, pytest.param(100, marks=pytest.mark.thorough)])
def test_the_mended_examples_pass(seeds):
    said = pytest_in(
        ROOT, "docs/examples", "-k", "mended", f"--dynamo-seeds={seeds}", "-pno:cacheprovider"
    )
    assert said.count(f"{seeds} seeds passed") == 3, said
