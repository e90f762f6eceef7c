"""`dynamo serve --processes`: a node for each core, under a supervisor."""

import asyncio
import os
import shutil
import signal
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from dynamo.client.client import Client
from tests.support.processes import START_S_MAX, dynamo, eventually, free_base_port, is_port_free

pytestmark = [pytest.mark.cluster, pytest.mark.linux]


def machine(directory, name, port, more=""):
    """The settings file of a machine."""
    path = directory / f"{name}.toml"
    path.write_text(
        f'[cluster]\npartitions = 32\n[node]\nnode_id = "{name}"\ndata_dir = "{name}"\n'
        f'log_level = "warning"\nhttp_port = {port}\nrpc_port = {port + 1000}\n{more}'
    )
    return path


def serve(path, processes):
    return dynamo("serve", "--config", path, "--processes", processes)


def serving(times):
    return rf"(?s)(.*?serves HTTP){{{times}}}"


def pid_in(data_dir: Path):
    return int((data_dir / "lock").read_text())


async def run(*arguments):
    """Exit status and output of a command."""
    async with dynamo(*arguments) as command:
        return await command.ends(), command.output + await command.errors()


async def test_paused_process_exits_when_supervisor_is_killed(tmp_path):
    port = free_base_port(1)
    async with serve(machine(tmp_path, "a", port), 1) as supervisor:
        await supervisor.says(serving(1))
        os.kill(pid_in(tmp_path / "a"), signal.SIGSTOP)
        await supervisor.ends(signal.SIGKILL)
        await eventually(lambda: is_port_free(port), within_s=30, what="the node ends")


@pytest.mark.thorough
async def test_supervisor_restarts_dead_process(tmp_path):
    port = free_base_port(2)
    async with serve(machine(tmp_path, "a", port), 2) as supervisor:
        await supervisor.says(serving(2))
        os.kill(pid_in(tmp_path / "a/processes/2"), signal.SIGKILL)
        await supervisor.says(serving(3))
        async with Client([f"http://127.0.0.1:{port + 1}"]) as client:
            members = (await client.members())["members"]
        assert {one["node"]: one["machine"] for one in members} == {"a": "a", "a-2": "a"}
        assert await supervisor.ends(signal.SIGTERM) == 0


@pytest.mark.thorough
async def test_process_count_can_be_raised_and_lowered(tmp_path):
    port = free_base_port(3)
    path = machine(tmp_path, "a", port, "[cluster.bucket_defaults]\nn_val = 1\n")
    at = ("--node", f"http://127.0.0.1:{port}")
    async with dynamo("serve", "--config", path) as single, Client([at[1]]) as client:
        await single.says(serving(1))
        for number in range(50):
            await client.bucket("b").put(f"k{number}", b"v")
        await single.ends(signal.SIGTERM)
    async with serve(path, 3) as supervisor, Client([at[1]]) as client:
        await supervisor.says(serving(3))
        assert (await run("cluster", "status", "--wait-s", START_S_MAX, *at))[0] == 0
        assert (await run("backup", tmp_path / "copy", "--data-dir", tmp_path / "a"))[0] == 0
        assert (tmp_path / "copy/processes/3/format.json").exists()
        await client.commit_plan((await client.plan_changes({"leave": ["a-3"]}))["plan"])
        await supervisor.says("a-3 has transferred all its data", within_s=120)
        await eventually(lambda: is_port_free(port + 2), within_s=30, what="a-3 exits")
        assert await supervisor.ends(signal.SIGINT) == 0
        assert "exited; restarting" not in await supervisor.errors()
    status, output = await run("serve", "--config", path, "--processes", 2)
    assert (status, "processes/3" in output) == (1, True)
    shutil.rmtree(tmp_path / "a/processes/3")
    async with serve(path, 2) as supervisor, Client([at[1]]) as client:
        await supervisor.says(serving(2))

        async def has_met_the_other():
            return (await client.members())["members"][1]["opinion"] == "up"

        await eventually(has_met_the_other, within_s=30, what="a reaches a-2")
        for number in range(50):
            assert (await client.bucket("b").get(f"k{number}", pr=1)).value.body == b"v"


@pytest.mark.thorough
async def test_keys_stay_available_when_one_of_three_machines_is_killed(tmp_path):
    base = free_base_port(12)
    ports = {name: base + 4 * number for number, name in enumerate("abc")}
    seeds = [f"{name}@127.0.0.1:{port + 1000}" for name, port in ports.items()]
    made = await run(
        "cert", "create", tmp_path / "certs", "--cluster=dynamo", "--processes=4", *ports
    )
    assert made[0] == 0
    async with AsyncExitStack() as running:
        machines = {}
        for name, port in ports.items():
            path = machine(tmp_path, name, port, f'seeds = {seeds}\ncerts_dir = "certs/{name}"\n')
            machines[name] = await running.enter_async_context(serve(path, 4))
        await asyncio.gather(*(one.says(serving(4), within_s=180) for one in machines.values()))
        urls = [f"http://127.0.0.1:{base + number}" for number in range(8)]
        assert (await run("cluster", "status", "--wait-s", 50, "--node", urls[0]))[0] == 0
        bucket = (await running.enter_async_context(Client(urls))).bucket("b")
        keys = [f"k{number}" for number in range(300)]
        for key in keys:
            await bucket.put(key, b"before", node_confirms=3)

        await machines["c"].ends(signal.SIGKILL)
        await eventually(
            lambda: all(is_port_free(ports["c"] + i) for i in range(4)),
            within_s=30,
            what="c is dead",
        )
        for key in keys:
            found = await bucket.get(key, pr=2)
            assert found.value.body == b"before"
            await bucket.put(key, b"after", context=found.context, pw=2, node_confirms=2)
            assert (await bucket.get(key)).value.body == b"after"
        _, output = await run("status", "--node", urls[0])
        assert "12 nodes on 3 machines" in output
        assert "machine c" in output
