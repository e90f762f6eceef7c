"""The clients and commands under an imitation of Windows."""

import asyncio
import subprocess
import sys

import pytest

from dynamo import cli
from tests.support.forked_cluster import ForkedCluster
from tests.support.imitations.systems import imitated_environment
from tests.support.processes import free_base_port

pytestmark = pytest.mark.cluster


def run_python(directory, *arguments, **variables):
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env=imitated_environment("windows") | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=120,
    )
    assert "Traceback" not in done.stdout, done.stdout
    return done.returncode, done.stdout


def test_help_lists_every_command(tmp_path):
    status, output = run_python(tmp_path, "-m", "dynamo", "--help")
    assert status == 0
    assert {*cli.main.list_commands(None)} <= {*output.split()}


@pytest.mark.parametrize(
    "command", ["dynamo demo split n1 n2", "dynamo up --nodes 3", "chaos list"]
)
def test_unix_command_recommends_wsl(tmp_path, command):
    status, output = run_python(tmp_path, "-m", *command.split())
    assert status == 1
    assert "WSL 2" in output


def test_plugin_fails_only_the_tests_that_use_its_fixtures(tmp_path):
    (tmp_path / "test_app.py").write_text(
        "def test_plain(): pass\n"
        "def test_simulated(dynamo_simulation): pass\n"
        "def test_real(dynamo_cluster): pass\n"
    )
    arguments = "-m", "pytest", "-q", "-rN", "-p", "chaos.pytest_plugin"
    _, output = run_python(tmp_path, *arguments, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "1 passed, 2 errors" in output
    assert output.count("WSL 2") == 2


CLIENTS_AND_COMMANDS = """
import asyncio, os, sys
from dynamo import Client, SyncClient
from dynamo.cli import main

url = os.environ["DYNAMO_NODES"] = sys.argv[1]
with SyncClient([url]) as client:
    client.bucket("b").put("blocking", b"1")

async def write():
    async with Client([url]) as client:
        await client.bucket("b").put("async", b"2")

asyncio.run(write())
for line in sys.argv[2:]:
    try:
        main(line.split())
    except SystemExit as exit:
        assert not exit.code, line
"""


async def test_clients_and_client_commands_work(tmp_path):
    commands = [
        "put b typed 3",
        "get b typed",
        "status",
        "export b b.jsonl",
        "import copy b.jsonl",
        "dump all.dump",
        "restore all.dump",
        "keys copy",
    ]
    async with ForkedCluster(tmp_path / "data", nodes=1, base_port=(port := free_base_port(1))):
        arguments = "-c", CLIENTS_AND_COMMANDS, f"http://127.0.0.1:{port}", *commands
        status, output = await asyncio.to_thread(run_python, tmp_path, *arguments)
    assert status == 0, output
    assert {"async", "blocking", "typed"} <= {*output.splitlines()}
    assert {path.name for path in tmp_path.iterdir()} == {"data", "b.jsonl", "all.dump"}


SECOND_WRITER = """
from pathlib import Path
from dynamo.terminal.output_files import open_atomic_file

with open_atomic_file(Path("out"), overwrite=False) as first:
    try:
        open_atomic_file(Path("out"), overwrite=False).__enter__()
    except Exception as error:
        first.write(str(error).encode())
"""


def test_output_file_has_only_one_writer(tmp_path):
    assert run_python(tmp_path, "-c", SECOND_WRITER) == (0, "")
    assert (tmp_path / "out").read_text() == "another command is writing out.partial"
