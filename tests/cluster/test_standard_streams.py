"""Signal handling, and standard streams that are closed, blocked or not pipes."""

import os
import signal
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.errors import DynamoError
from tests.support.processes import Command, dynamo, eventually, free_base_port

pytestmark = pytest.mark.cluster

WITHOUT_CORE_FILE = ("sh", "-c", 'ulimit -c 0; exec "$@"', "sh")


def redirected(streams: str) -> tuple[str, ...]:
    """What runs a command with its streams as a shell understands it."""
    return ("sh", "-c", f'exec "$@" {streams}', "sh")


@pytest.fixture
def settings(tmp_path: Path) -> tuple[Path, str]:
    """A node's settings file, and where it will serve."""
    port = free_base_port(1)
    path = tmp_path / "node.toml"
    path.write_text(
        f'[node]\nnode_id = "n1"\ndata_dir = "data"\nhttp_port = {port}\nrpc_port = {port + 1000}\n'
    )
    return path, f"http://127.0.0.1:{port}"


@pytest.mark.parametrize(
    "streams",
    ["<&-", ">&-", "2>&-", "<&- >&- 2>&-", pytest.param(">/dev/full", marks=pytest.mark.linux)],
)
async def test_node_serves_with_unusable_standard_streams(
    settings: tuple[Path, str], streams: str
) -> None:
    path, url = settings
    async with (
        dynamo("serve", "--config", path, through=redirected(streams)) as node,
        Client([url]) as client,
    ):
        await eventually(lambda: serves(client, node), within_s=30, what="the node serves")
        assert await node.ends(signal.SIGTERM) == 0


async def serves(client: Client, node: Command) -> bool:
    assert node.process.returncode is None
    try:
        await client.ping()
    except DynamoError:
        return False
    return True


@pytest.mark.parametrize("streams", ["<&-", "</dev/null", "</etc/hostname"])
async def test_stop_on_eof_treats_non_pipe_stdin_as_closed(
    settings: tuple[Path, str], streams: str
) -> None:
    command = ("serve", "--config", settings[0], "--stop-on-eof")
    async with dynamo(*command, through=redirected(streams)) as node:
        assert await node.ends() == 0


async def test_node_serves_and_stops_with_blocked_output_pipe(settings, tmp_path):
    path, url = settings
    os.mkfifo(tmp_path / "pipe")
    with open(os.open(tmp_path / "pipe", os.O_RDWR | os.O_NONBLOCK), "wb", buffering=0) as pipe:  # noqa: ASYNC230
        while pipe.write(b"x" * 512):
            pass
        async with (
            dynamo("serve", "--config", path, through=redirected(f">{tmp_path}/pipe 2>&1")) as node,
            Client([url], timeout_s=1) as client,
        ):
            await eventually(lambda: serves(client, node), within_s=30, what="the node serves")
            assert await node.ends(signal.SIGTERM) == 0


@pytest.mark.parametrize(
    ("number", "status"),
    [(signal.SIGBUS, 1), pytest.param(signal.SIGABRT, -signal.SIGABRT, marks=pytest.mark.linux)],
)
async def test_fatal_signal_ends_a_node_with_blocked_output_pipe(
    settings, tmp_path, number, status
):
    path, url = settings
    os.mkfifo(tmp_path / "pipe")
    through = (*WITHOUT_CORE_FILE, *redirected(f">{tmp_path}/pipe 2>&1"))
    with open(os.open(tmp_path / "pipe", os.O_RDWR | os.O_NONBLOCK), "wb", buffering=0) as pipe:  # noqa: ASYNC230
        while pipe.write(b"x" * 512):
            pass
        async with (
            dynamo("serve", "--config", path, through=through) as node,
            Client([url], timeout_s=1) as client,
        ):
            await eventually(lambda: serves(client, node), within_s=30, what="the node serves")
            assert await node.ends(number) == status
    is_marked = b"unreadable" in (tmp_path / "data/engine/in-use").read_bytes()
    assert is_marked == (number == signal.SIGBUS)


@pytest.mark.parametrize(
    ("number", "expected"), [(signal.SIGBUS, " stack="), (signal.SIGABRT, "Current thread")]
)
async def test_fatal_signal_is_reported_with_a_stack(settings, number, expected):
    async with dynamo("serve", "--config", settings[0], through=WITHOUT_CORE_FILE) as node:
        await node.says("serves HTTP")
        await node.ends(number)
        assert "serve.py" in (await node.errors()).partition(expected)[2]


async def test_single_node_warns_about_settings_and_handles_signals(settings):
    path, url = settings
    path.write_text(f"{path.read_text()}replica_timeout_s = 20.0\n")
    ignored = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
    async with dynamo("serve", "--config", path) as node, Client([url]) as client:
        await node.says("serves HTTP")
        for number in ignored:
            node.process.send_signal(number)
        await client.ping()
        assert await node.ends(signal.SIGQUIT) == 0
        log = await node.errors()
    assert [number for number in ignored if f"signal={number.name}" not in log] == []
    assert "stragglers_s_max" in log
    assert "n_val = 1" in log
