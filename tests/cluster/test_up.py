"""End-to-end tests of `dynamo up` and `dynamo serve`."""

import asyncio
import json
import os
import pty
import re
import shlex
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest

from dynamo.client.client import Client
from tests.support.processes import dynamo, eventually, free_base_port, is_alive, is_port_free

pytestmark = pytest.mark.cluster

READY = r"Ctrl-C to stop all nodes\.\n"


def pids_in(output: str) -> list[int]:
    return [int(pid) for pid in re.findall(r", process (\d+),", output)]


async def test_commands_suggested_by_up_work(tmp_path: Path) -> None:
    base_port = free_base_port(3)
    options = ("--nodes", 3, "--base-port", base_port, "--data-dir", tmp_path / "data")
    async with dynamo("up", *options) as up:
        await up.says(READY)
        assert re.findall(r"(n\d): HTTP on (\S+), peers on (\S+),", up.output) == [
            (f"n{i + 1}", f"http://127.0.0.1:{base_port + i}", f"127.0.0.1:{base_port + 1000 + i}")
            for i in range(3)
        ]
        (write,) = re.findall(r"^  curl -X PUT (.*)$", up.output, re.MULTILINE)
        (read,) = re.findall(r"^  curl (http\S+)$", up.output, re.MULTILINE)
        _, header, _, body, url = shlex.split(write)
        name, text = header.split(": ")
        async with aiohttp.ClientSession() as session:
            written = await session.put(url, data=body.encode(), headers={name: text})
            assert written.status == 204
            for port in range(base_port, base_port + 3):
                answer = await session.get(re.sub(r":\d+/", f":{port}/", read))
                assert (answer.status, await answer.read()) == (200, b"hello")
                assert answer.headers["Content-Type"] == "text/plain"


@pytest.mark.thorough
async def test_two_clusters_swap_ports_and_run_side_by_side(tmp_path: Path) -> None:
    first_port = free_base_port(6)
    sizes = {"shop": 3, "blog": 2}

    def up(name, port):
        options = ("--nodes", sizes[name], "--base-port", port, "--data-dir", tmp_path / name)
        return dynamo("up", *options)

    for is_swapped, offsets in enumerate([(0, 3), (3, 0)]):
        ports = {name: first_port + offset for name, offset in zip(sizes, offsets, strict=True)}
        async with up("shop", ports["shop"]) as shop, up("blog", ports["blog"]) as blog:
            for name, command in (("shop", shop), ("blog", blog)):
                await command.says(READY)
                async with Client([f"http://127.0.0.1:{ports[name]}"]) as client:
                    if not is_swapped:
                        await client.bucket("b").put("k", name.encode(), pw="all")
                    found = await client.bucket("b").get("k", pr="all")
                    assert found.value.body == name.encode()
            for command in (shop, blog):
                assert await command.ends(signal.SIGTERM) == 0
                assert await command.errors() == ""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
async def test_up_stops_all_nodes_on_signal(tmp_path: Path, number: signal.Signals) -> None:
    base_port = free_base_port(2)
    async with dynamo("up", "--nodes", 2, "--base-port", base_port, "--data-dir", tmp_path) as up:
        await up.says(READY)
        pids = pids_in(up.output)
        assert len(pids) == 2
        assert await up.ends(number) == 0
        assert await up.errors() == ""
    assert f"all nodes stopped; the data remains in {tmp_path}\n" in up.output
    assert [pid for pid in pids if is_alive(pid)] == []
    assert all(is_port_free(base_port + i) for i in (0, 1, 1000, 1001))


async def test_signal_during_startup_cleans_up(tmp_path: Path) -> None:
    options = ("--nodes", 2, "--base-port", free_base_port(2), "--data-dir", tmp_path)
    async with dynamo("up", *options) as up:
        await eventually(
            (tmp_path / "n1" / "log").exists, within_s=30, what="the first node is started"
        )
        assert await up.ends(signal.SIGTERM) == 0
    async with dynamo("up", *options) as again:
        await again.says(READY)
        assert await again.ends(signal.SIGTERM) == 0


async def test_nodes_exit_when_up_is_killed(tmp_path: Path) -> None:
    options = ("--nodes", 2, "--base-port", free_base_port(2), "--data-dir", tmp_path)
    async with dynamo("up", *options) as up:
        await up.says(READY)
        pids = pids_in(up.output)
        await up.ends(signal.SIGKILL)
    await eventually(
        lambda: not any(map(is_alive, pids)), within_s=30, what="the nodes end by themselves"
    )
    async with dynamo("up", *options) as again:
        await again.says(READY)
        assert await again.ends(signal.SIGTERM) == 0


async def test_up_rejects_directory_in_use(tmp_path: Path) -> None:
    options = ("--nodes", 1, "--data-dir", tmp_path, "--base-port")
    async with dynamo("up", *options, free_base_port(1)) as up:
        await up.says(READY)
        async with dynamo("up", *options, free_base_port(1)) as second:
            assert await second.ends() == 1
            output = await second.errors()
        assert output.startswith(
            f"Error: {tmp_path} is in use by process {up.process.pid} or by nodes"
        )
        assert output.count("\n") == 1
        assert await up.ends(signal.SIGTERM) == 0


async def test_up_rejects_port_in_use(tmp_path: Path) -> None:
    base_port = free_base_port(1)
    with socket.create_server(("127.0.0.1", base_port)):
        async with dynamo("up", "--data-dir", tmp_path, "--base-port", base_port) as up:
            assert await up.ends() == 1
            assert await up.errors() == (
                f"Error: cannot listen on 127.0.0.1:{base_port} for n1's HTTP clients:"
                " the port is in use by another process; stop that process, or change --base-port\n"
            )


async def test_up_reports_dead_node_with_restart_command(
    tmp_path: Path,
) -> None:
    options = ("--nodes", 3, "--base-port", free_base_port(3), "--data-dir", tmp_path)
    async with dynamo("up", *options) as up:
        await up.says(READY)
        os.kill(pids_in(up.output)[1], signal.SIGKILL)
        found = await up.says(
            r"n2 died \(killed by SIGKILL\); .*\n  restart it with: dynamo (.*)\n"
        )
        await up.says(r"n2 is suspected by all\n")
        async with dynamo(*shlex.split(found.group(1))) as node:
            await node.says(r"node n2 serves HTTP on ")
            await up.says(rf"n2 was restarted manually as process {node.process.pid}\n")
            await up.says(r"n2 is up\n")
            assert await up.ends(signal.SIGTERM) == 0
            assert f"n2 is still running as process {node.process.pid}; it was started" in up.output
            async with dynamo("up", *options) as again:
                assert await again.ends() == 1
                assert await again.errors() == (
                    f"Error: n2 in {tmp_path} is already running as process {node.process.pid},"
                    f" which was started manually; stop it first (kill {node.process.pid})\n"
                )
            assert await node.ends(signal.SIGTERM) == 0


async def test_up_exits_when_no_node_is_left(tmp_path: Path) -> None:
    options = ("--nodes", 2, "--base-port", free_base_port(2), "--data-dir", tmp_path)
    async with dynamo("up", *options) as up:
        await up.says(READY)
        for pid in pids_in(up.output):
            os.kill(pid, signal.SIGKILL)
        assert await up.ends() == 1
        assert "no nodes are running\n" in up.output


async def test_up_shows_status_table_on_terminal(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    base_port = free_base_port(2)
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "dynamo", "up", "--nodes", "2"),
        *("--base-port", str(base_port), "--data-dir", str(tmp_path)),
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env={**os.environ, "TERM": "xterm", "COLUMNS": "120", "LINES": "40"},
        start_new_session=True,
    )
    os.close(theirs)
    os.set_blocking(ours, False)
    seen = ""

    def table_is_there() -> bool:
        nonlocal seen
        with suppress(BlockingIOError):
            seen += os.read(ours, 65536).decode()
        return re.search(r"peer view.*n2 .*serving.*up: 1 of 1", seen, re.DOTALL) is not None

    await eventually(table_is_there, within_s=60, what=f"a table in {seen!r}")
    assert "\\x1b" not in seen  # its own colours are not escaped
    process.send_signal(signal.SIGINT)
    async with asyncio.timeout(60):
        assert await process.wait() == 0
    os.close(ours)


async def test_serve_runs_one_node_in_foreground(tmp_path: Path) -> None:
    base_port = free_base_port(1)
    settings = tmp_path / "node.toml"
    settings.write_text(
        f'[node]\nnode_id = "n1"\ndata_dir = "data"\nlog_format = "json"\n'
        f"http_port = {base_port}\nrpc_port = {base_port + 1000}\n"
    )
    async with dynamo("serve", "--config", settings) as node:
        await node.says(
            f"node n1 serves HTTP on http://127.0.0.1:{base_port},"
            f" peers on 127.0.0.1:{base_port + 1000}\n"
        )
        async with dynamo("status", "--node", f"127.0.0.1:{base_port}", "--json") as status:
            assert await status.ends() == 0
        assert [member["node"] for member in json.loads(status.output)["members"]] == ["n1"]
        assert await node.ends(signal.SIGTERM) == 0
        lines = (await node.errors()).splitlines()
    assert {json.loads(line)["node"] for line in lines} == {"n1"}
    assert json.loads(lines[-1])["message"] == "stopped"


async def test_serve_rejects_port_in_use(tmp_path: Path) -> None:
    base_port = free_base_port(1)
    settings = tmp_path / "node.toml"
    settings.write_text(
        f'[node]\nnode_id = "n1"\ndata_dir = "data"\nlog_level = "error"\n'
        f"http_port = {base_port}\nrpc_port = {base_port + 1000}\n"
    )
    for port, purpose in ((base_port, "for HTTP"), (base_port + 1000, "for peers")):
        with socket.create_server(("127.0.0.1", port)):
            async with dynamo("serve", "--config", settings) as node:
                assert await node.ends() == 1
                output = await node.errors()
        assert output.startswith(f"Error: cannot listen on 127.0.0.1:{port} {purpose}: ")
        assert output.count("\n") == 1


async def test_cli_put_get_locate_and_delete(
    tmp_path: Path,
) -> None:
    base_port = free_base_port(2)
    node = ("--node", f"http://127.0.0.1:{base_port}")

    async def run(*arguments: object) -> tuple[int, str]:
        async with dynamo(*arguments) as command:
            return await command.ends(), command.output

    options = ("--nodes", 2, "--base-port", base_port, "--data-dir", tmp_path)
    async with dynamo("up", *options) as up:
        await up.says(READY)
        assert await run("get", *node, "fruit", "apple") == (4, "")
        assert await run("put", *node, "fruit", "apple", "red") == (0, "")
        assert await run("get", *node, "fruit", "apple") == (0, "red")
        status, located = await run("locate", *node, "fruit", "apple", "--json")
        assert status == 0
        assert {holder["node"] for holder in json.loads(located)["primaries"]} == {"n1", "n2"}
        assert await run("delete", *node, "fruit", "apple") == (0, "")
        assert await run("get", *node, "fruit", "apple") == (4, "")
        assert await up.ends(signal.SIGTERM) == 0


async def test_up_with_one_node_prints_single_node_instructions(tmp_path: Path) -> None:
    base_port = free_base_port(1)
    options = ("--nodes", 1, "--base-port", base_port, "--data-dir", tmp_path)
    async with dynamo("up", *options) as up:
        await up.says(READY)
        assert "In another terminal, write a key and read it back:" in up.output
        assert "another:" not in up.output
        url = f"http://127.0.0.1:{base_port}/buckets/b/keys/k"
        async with aiohttp.ClientSession() as session:
            assert (await session.put(url, data=b"hello")).status == 204
            answer = await session.get(url)
            assert (answer.status, await answer.read()) == (200, b"hello")
        assert await up.ends(signal.SIGTERM) == 0


@pytest.mark.linux
async def test_unwritable_stdout_gives_one_line_error(tmp_path: Path) -> None:
    options = ("--nodes", "1", "--base-port", str(free_base_port(1)), "--data-dir", str(tmp_path))
    for arguments in (("up", *options), ("--help",)):
        full = os.open("/dev/full", os.O_WRONLY)
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "dynamo", *arguments),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=full,
            stderr=asyncio.subprocess.PIPE,
        )
        os.close(full)
        _, errors = await process.communicate()
        assert process.returncode == 1
        assert errors == b"Error: cannot write the output: No space left on device\n"


@pytest.mark.costly(
    "cluster/test_local_cluster.py", "test_cluster_restarts_and_grows_after_founder_is_removed"
)
async def test_up_adds_nodes_and_does_not_restart_departed_node(tmp_path):
    base_port = free_base_port(2)
    options = ("--base-port", base_port, "--data-dir", tmp_path / "data")
    quick = tmp_path / "quick.toml"  # a leaver keeps its copies for three times as long
    quick.write_text("[cluster]\nstragglers_s_max = 2.0\n")
    async with Client([f"http://127.0.0.1:{base_port + i}" for i in range(2)]) as client:
        async with dynamo("up", "--nodes", 1, "--config", quick, *options) as up:
            await up.says(rf"http://127.0.0.1:{base_port}/console\n")
            await client.bucket("b").put("k", b"kept")
            assert await up.ends(signal.SIGTERM) == 0
        async with dynamo("up", "--nodes", 2, *options) as up:
            await up.says("n_val remains 1")
            await up.says("rebalance complete; the data is stored on 2 nodes")
            await client.commit_plan((await client.plan_changes({"leave": ["n1"]}))["plan"])
            await up.says("n1 is no longer a member")
            assert await up.ends(signal.SIGTERM) == 0
            assert "died" not in up.output
        async with dynamo("up", "--nodes", 1, *options) as up:
            await up.says(READY)
            assert re.findall(r"(n\d): HTTP", up.output) == ["n2"]
            assert (await client.bucket("b").get("k")).value.body == b"kept"
            assert await up.ends(signal.SIGTERM) == 0
