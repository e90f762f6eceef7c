"""What a test does to its own process does not reach the control of a `BreakableCluster`."""

import asyncio
import os
import signal
import subprocess
import sys

import pytest

from chaos.errors import ClusterError, SettingError
from chaos.testing.breakable import BreakableCluster
from dynamo.errors import StartupError
from tests.demo.processes import processes_of, until_none_is_left

pytestmark = [pytest.mark.chaos, pytest.mark.linux]

REPLACEMENTS = {
    "frozen clock": "import freezegun; freezegun.freeze_time('2020-01-01').start()",
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "mocks": """
import asyncio, select, socket, subprocess, threading, time
time.sleep = time.monotonic = time.time = asyncio.sleep = None
socket.socket = socket.socketpair = select.select = subprocess.Popen = threading.Thread = None
""",
}

SPLITS = """
import sys
from chaos.testing.breakable import BreakableCluster
exec(sys.argv[2])
with BreakableCluster(2, data_dir=sys.argv[1]) as cluster, cluster.split("n1") as description:
    print(cluster.nodes, description)
"""

FORKS = """
import os, sys
from chaos.testing.breakable import BreakableCluster
with BreakableCluster(2, data_dir=os.environ["DATA"]) as cluster:
    with cluster.kill("n2"):
        if not (leaver := os.fork()):
            sys.exit()  # leaves both blocks
        os.waitpid(leaver, 0)
        print(cluster.heal(), flush=True)
    if not os.fork():
        sys.stdin.read()  # a worker that lives until the test ends
        os._exit(0)
    exec(sys.argv[1])
"""


@pytest.mark.sample_cases(1)
@pytest.mark.parametrize("replacement", REPLACEMENTS)
def test_network_partition_works_when_the_standard_library_is_patched(tmp_path, replacement):
    program = [sys.executable, "-c", SPLITS, tmp_path, REPLACEMENTS[replacement]]
    output = subprocess.check_output(program, text=True, timeout=120)
    assert "['n1', 'n2'] n1 cut off from n2" in output
    assert not processes_of(tmp_path)


@pytest.mark.parametrize("ending", ["pass", "os.kill(os.getpid(), 9)"])
async def test_forked_worker_does_not_affect_the_cluster_lifetime(tmp_path, ending):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    program, variables = [sys.executable, "-c", FORKS, ending], {"DATA": str(tmp_path)}
    with subprocess.Popen(program, env=os.environ | variables, **pipes) as test:  # noqa: ASYNC220
        assert "n2 stopped" in test.stdout.readline()
        assert test.wait(120) == (0 if ending == "pass" else -signal.SIGKILL)
        if ending == "pass":
            assert not processes_of(tmp_path)
        await until_none_is_left(tmp_path)


async def test_control_process_failures_raise_specific_error_types(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(StartupError):
        BreakableCluster(1, data_dir=tmp_path / "file").__enter__()
    lines = []
    async with BreakableCluster(1, data_dir=tmp_path / "data", say=lines.append) as cluster:
        assert "Toxiproxy" in lines[0]
        for mistake in ("n9", ["n1"], "n" * 10**6):
            with pytest.raises(SettingError):
                cluster.url(mistake)
        change = cluster.heal()
        assert await asyncio.gather(change, change) == [str(change)] * 2
        [pid] = (pid for pid, line in processes_of(tmp_path).items() if b"control.process" in line)
        os.kill(pid, signal.SIGKILL)
        with pytest.raises(ClusterError, match="not responding"):
            cluster.heal()
    await until_none_is_left(tmp_path)
