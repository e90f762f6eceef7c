"""The fallbacks for macOS. On Linux the programs run under an imitation, and on a Mac natively."""

import json
import os
import re
import select
import signal
import subprocess
import sys
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.imitations.systems import imitated_environment
from tests.support.processes import free_base_port

pytestmark = pytest.mark.cluster

README = Path(__file__).parents[2] / "README.md"


@contextmanager
def start_python(directory, *arguments):
    variables = {
        "CHAOS_PROXY": "relay",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONUNBUFFERED": "1",
        "TMPDIR": str(directory),
    }
    with subprocess.Popen(
        [sys.executable, *map(str, arguments)],
        cwd=directory,
        env=imitated_environment("macos") | variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def run_python(directory, *arguments):
    with start_python(directory, *arguments) as process:
        return process.communicate(timeout=240)[0]


def run_pytest(directory, source, *options):
    (directory / "test_app.py").write_text(source)
    return run_python(directory, "-m", "pytest", "-q", "-p", "chaos.pytest_plugin", *options)


def wait_until_writers_exit(process):
    """The end of a pipe shows that all processes that inherited it have exited."""
    assert select.select([process.stdout], [], [], 60)[0], "a process has survived"
    assert process.stdout.read() == ""


@pytest.mark.costly("platforms/test_macos.py", "test_both_fixtures_work")
def test_fault_search_fails_readme_example_with_a_network_partition(tmp_path):
    example = re.search(r"```python\n(.*?)```", README.read_text(), re.S)[1]
    assert "cut off from" in run_pytest(tmp_path, example)


FIXTURES = """
import socket
import urllib.request
from urllib.parse import urlsplit

import pytest

from chaos.system.inspectors import LibprocInspector, choose_inspector


def test_libproc_is_used():
    assert isinstance(choose_inspector(), LibprocInspector)


def test_real_nodes(dynamo_cluster):
    with dynamo_cluster.sync_client() as client:
        client.bucket("b").put("k", b"v")
        assert client.bucket("b").get("k").value.body == b"v"


def test_dead_simulated_node_refuses_connections(dynamo_simulation):
    assert "127.0.0.1" in urllib.request.getproxies_environment()["no"]
    address = "127.0.0.1", urlsplit(dynamo_simulation.url("n1")).port
    socket.create_connection(address).close()
    dynamo_simulation.kill("n1")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)
    dynamo_simulation.start("n1")
    socket.create_connection(address).close()
"""


def test_both_fixtures_work(tmp_path):
    output = run_pytest(tmp_path, FIXTURES)
    assert "3 passed" in output, output


def test_demo_starts_and_reports_memory(tmp_path):
    port = free_base_port(4) + 1
    with start_python(tmp_path, "-m", "dynamo", "demo", "--nodes", 2, "--base-port", port) as demo:
        assert any("Ctrl-C" in line for line in demo.stdout)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://127.0.0.1:{port}/stats", timeout=60) as response:
            stats = json.load(response)
        assert stats["memory_total"] > 2**20
        assert 0 < stats["mem_allocated"] < stats["mem_total"]
        assert "cut off from" in run_python(tmp_path, "-m", "dynamo", "demo", "split", "n1", "n2")
        demo.terminate()
        assert demo.wait(120) == 0


ON_A_SHARE = """
import os, types, psutil
from dynamo.cli import main

share = types.SimpleNamespace(mountpoint=os.getcwd(), fstype="smbfs")
local = psutil.disk_partitions(all=True)
psutil.disk_partitions = lambda all: [*local, share] if all else []
main(["serve", "--config", "node.toml", "--check"])
"""


def test_network_file_system_is_refused(tmp_path):
    port = free_base_port(4)
    ports = f"http_port = {port}\nrpc_port = {port + 1}\nredis_port = {port + 2}"
    (tmp_path / "node.toml").write_text(f'[node]\nnode_id = "n1"\ndata_dir = "data"\n{ports}\n')
    assert "network file system (smbfs)" in run_python(tmp_path, "-c", ON_A_SHARE)


FORK_WITH_A_CHILD = """
import subprocess
from chaos.testing.runs.forks import Fork

def work():
    sleeper = subprocess.Popen(["sleep", "200"])
    print("started")
    sleeper.wait()

with Fork(work) as fork:
    fork.wait(200)
"""


def test_fork_and_its_children_die_with_their_parent(tmp_path):
    with start_python(tmp_path, "-c", FORK_WITH_A_CHILD) as parent:
        assert parent.stdout.readline() == "started\n"
        parent.kill()
        wait_until_writers_exit(parent)


STOPPED_CHILD = """
import os, signal
from dynamo.system.processes import signal_when_parent_dies

if not (pid := os.fork()):
    signal_when_parent_dies(signal.SIGCONT)
    os.setsid()  # like a node; otherwise the kernel would resume the orphaned process group
    os.kill(os.getpid(), signal.SIGSTOP)
    os._exit(0)
os.waitpid(pid, os.WUNTRACED)
print(pid)
"""


def test_stopped_process_is_resumed_when_its_parent_exits(tmp_path):
    with start_python(tmp_path, "-c", STOPPED_CHILD) as parent:
        child_pid = int(parent.stdout.readline())
        parent.wait(60)
        try:
            wait_until_writers_exit(parent)
        except AssertionError:
            with suppress(ProcessLookupError):
                os.kill(child_pid, signal.SIGKILL)
            raise


TRY_LOCKS = """
import contextlib, sys
from chaos.system.sockets import try_lock_port

with contextlib.ExitStack() as stack:
    print(*(try_lock_port(int(port), stack) for port in sys.argv[1:]))
    sys.stdin.read()
"""


def test_port_lock_excludes_other_processes_until_its_holder_dies(tmp_path):
    with start_python(tmp_path, "-c", TRY_LOCKS, 8098) as holder:
        assert holder.stdout.readline() == "True\n"
        assert run_python(tmp_path, "-c", TRY_LOCKS, 8098, 8099) == "False True\n"
        holder.kill()
    assert run_python(tmp_path, "-c", TRY_LOCKS, 8098) == "True\n"
