"""`dynamo chaos exec` and a user's pytest, as processes."""

import asyncio
import itertools
import os
import signal
import subprocess
import sys

import pytest

from chaos.clusters.local.packages import EXTRA_MODULES
from chaos.faults.generator import DEFAULT_KINDS
from chaos.testing.exec_command import draw_schedule
from tests.demo.processes import processes_of, until_none_is_left
from tests.support.processes import START_S_MAX, dynamo, eventually

pytestmark = [pytest.mark.chaos, pytest.mark.linux]

UNTIL_REFUSED = """
import os, sys, urllib.request
url = os.environ["DYNAMO_NODES"].split(",")[1] + "/ping"
assert os.environ["DYNAMO_REDIS_URLS"].count("redis://") == 3
try:
    while urllib.request.urlopen(url).read():
        pass
except OSError:
    urllib.request.urlopen(os.environ["DYNAMO_RECOVER_URL"], b"").read()
urllib.request.urlopen(url).read()
sys.exit(int(sys.argv[2]))
"""

HANGING_TEST = """
import pathlib, time

def test_fails(dynamo_cluster):
    dynamo_cluster.kill("n1")
    raise ZeroDivisionError

def test_hangs(dynamo_cluster):
    with dynamo_cluster.sync_client("n1") as client, dynamo_cluster.pause("n2"):
        client.ping()
        pathlib.Path("paused").touch()
        time.sleep(300)
"""


def test_fault_schedule_is_deterministic_and_covers_all_default_kinds():
    def drawn(seed):
        return list(itertools.islice(draw_schedule(seed, ["n1", "n2"], []), 100))

    assert drawn(1) == drawn(1) != drawn(2)
    assert {turn.fault.kind for turn in drawn(1)} == set(DEFAULT_KINDS)


def test_cluster_fixture_and_exec_load_without_the_chaos_extra():
    without = f"import sys; sys.modules.update(dict.fromkeys({list(EXTRA_MODULES.values())}))"
    use = "import chaos.testing.fixtures.cluster, chaos.__main__ as m; m.chaos(['exec', '--help'])"
    assert b"DYNAMO_NODES" in subprocess.check_output([sys.executable, "-c", f"{without}; {use}"])


async def test_exec_injects_the_fault_and_preserves_arguments_and_exit_status():
    program = (sys.executable, "-c", UNTIL_REFUSED, "--seed", "7")
    async with dynamo("chaos", "exec", "--nodes", 3, "--fault", "kill n2", "--", *program) as run:
        assert await run.ends() == 7
        output = await run.errors()
    assert "n2 is killed" in output
    assert "dynamo chaos exec --seed" in output
    assert "before any fault" not in output


async def test_exec_forwards_signals_and_reports_a_run_without_faults():
    program = ("sh", "-c", "kill -TERM $PPID; exec sleep 300")
    async with dynamo("chaos", "exec", "--nodes", 2, "--seed", 0, "--", *program) as run:
        assert await run.ends() == 128 + signal.SIGTERM
        assert "before any fault" in await run.errors()


@pytest.mark.parametrize(
    "number", [signal.SIGKILL, pytest.param(signal.SIGINT, marks=pytest.mark.thorough)]
)
async def test_no_process_outlives_pytest(tmp_path, number):
    (tmp_path / "test_app.py").write_text(HANGING_TEST)
    nodes = tmp_path / "nodes"
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "pytest", "-p", "chaos.pytest_plugin", f"--basetemp={nodes}"),
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
    )
    try:
        await eventually((tmp_path / "paused").exists, within_s=3 * START_S_MAX, what="a pause")
        assert len(processes_of(nodes)) > 7
    finally:
        process.send_signal(number)
        await process.wait()
    await until_none_is_left(nodes)
