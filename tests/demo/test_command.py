"""`dynamo demo` as a process, with its subcommands run in the same directory."""

import json
import os
import re
import shlex
import signal
import subprocess

import aiohttp
import pytest

from chaos.clusters.local.ports import HOST, free_ports
from chaos.faults.kinds import KINDS, FaultScope
from tests.demo.processes import processes_of, until_none_is_left
from tests.demo.proxies import with_each_proxy
from tests.support.processes import dynamo, free_base_port

pytestmark = [pytest.mark.chaos, pytest.mark.linux]


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def demo(*options, nodes=3):
    return dynamo("demo", "--nodes", nodes, "--base-port", free_base_port(6) + 1, *options)


async def run_command(line, status=0):
    async with dynamo(*line.split()) as command:
        ended, errors = await command.ends(), await command.errors()
    assert ended == status, errors
    return command.output + errors


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
async def test_no_process_outlives_the_demo(tmp_path_factory, number):
    elsewhere = tmp_path_factory.mktemp("elsewhere")
    async with demo("--data-dir", elsewhere) as running:
        await running.says("Ctrl-C", within_s=240)
        if number is signal.SIGINT:
            assert "2.5 s behind" in await run_command("demo clock n2 -2.5")
        await run_command("demo pause n2")
        await run_command("demo cut n1 n3")
        await run_command("put carts ann milk -w 1 --node n3")
        assert len(processes_of(elsewhere)) > 4
        assert await running.ends(number) == (0 if number is signal.SIGINT else -number)
    await until_none_is_left(elsewhere)
    assert "no demo is running" in await run_command("demo heal", status=1)


def run_curl(line):
    done = subprocess.run(shlex.split(line), capture_output=True, check=True, timeout=60)
    return json.loads(done.stdout)


async def test_banner_commands_show_a_cut_link_and_a_conflict():
    async with demo() as running:
        await running.says("Ctrl-C", within_s=240)
        inspect_link, *writes, read = re.findall(r"^  (curl .*)", running.output, re.M)
        assert not run_curl(inspect_link)["toxics"]
        await run_command(re.search(r"demo split .*", running.output)[0])
        assert run_curl(inspect_link)["toxics"]
        for write in writes:
            assert len(run_curl(write)["values"]) == 1
        await run_command("demo heal")
        assert {sibling["value"] for sibling in run_curl(read)["values"]} == {"milk", "tea"}


async def test_heal_ends_only_the_fault_that_it_names():
    async with demo() as running:
        await running.says("Ctrl-C", within_s=240)
        await run_command("demo delay n1 --ms 20")
        await run_command("demo throttle n1 --kb-per-s 900")
        healed = await run_command("demo heal throttle n1 --kb-per-s 900")
        assert healed.startswith("20 ms between n1 and n2,n3. ")
        assert "are: delay n1 --ms 20" in await run_command("demo heal throttle n1", status=1)


async def test_terminal_announces_only_unexpected_exits(tmp_path):
    async with demo(nodes=4) as running:
        await running.says("Ctrl-C", within_s=240)
        plan = await run_command("cluster change --leave n4 --node n1")
        commit = re.search(r"--commit \w+", plan)[0]
        await run_command(f"cluster change {commit} --node n1")
        await until_none_is_left(tmp_path / "dynamo-demo/n4")
        await run_command("demo kill n3")
        url = re.search(r"n2: HTTP on ([^\s,]+)", running.output)[1]
        async with aiohttp.ClientSession() as http, http.get(f"{url}/stats") as response:
            os.kill((await response.json())["os_pid"], signal.SIGKILL)
        await running.says("`dynamo demo start n2`")
        await run_command("demo start n2")
        await running.says("start: ")
    assert re.findall(r"(\w+) exited unexpectedly", running.output) == ["n2"]


async def test_page_starts_with_the_quorums_of_the_config_file(tmp_path):
    (tmp_path / "c.toml").write_text('[cluster.bucket_defaults]\nr = 1\nw = "all"\nrw = 4')
    async with demo("--config", "c.toml") as running, aiohttp.ClientSession() as http:
        await running.says("Ctrl-C", within_s=240)
        url = re.search(r"Open (\S+)", running.output)[1]
        async with http.get(f"{url}/page/state") as response:
            load = (await response.json())["load"]
    assert [load[name] for name in "nrw"] == [3, 1, 3]
    assert "Warning: [cluster.bucket_defaults] rw is 4" in running.output


@pytest.mark.costly("unit/chaos/test_simulated.py", "test_every_fault_kind_has_observable_effect")
async def test_demo_injects_listed_faults_and_rejects_unsupported_ones():
    async with demo(nodes=5) as running:
        await running.says("Ctrl-C", within_s=240)
        listed = await run_command("demo --help")
        for name, kind in KINDS.items():
            words = re.sub(r"[][]", "", kind.example)
            if f"  {name} " in listed:
                await run_command(f"demo {words}")
                await running.says(f"{name}: ")
                assert "All nodes can reach each other" not in await run_command("demo show")
                await run_command("demo start" if kind.scope is FaultScope.PROCESS else "demo heal")
            else:
                assert "not supported by this cluster" in await run_command(
                    f"demo {words}", status=1
                )


@with_each_proxy
async def test_subcommands_report_a_dead_proxy_and_demo_stops_cleanly(tmp_path, proxy):
    async with demo() as running:
        await running.says("Ctrl-C", within_s=240)
        config = f"{proxy}.json".encode()
        pid = next(pid for pid, line in processes_of(tmp_path).items() if config in line)
        os.killpg(os.getpgid(pid), signal.SIGKILL)
        for verb in ("show", "kill n1"):
            assert f"{proxy} at" in (await run_command(f"demo {verb}", status=1)).lower()
        assert await running.ends(signal.SIGINT) == 0
        assert await running.errors() == ""


@pytest.mark.parametrize("proxy", [""], indirect=True)
async def test_demo_falls_back_to_the_relay_without_toxiproxy(tmp_path, monkeypatch):
    closed = f"http://{HOST}:{free_ports(1)[0]}"
    variables = {"TOXIPROXY_BIN": "nowhere", "PATH": "", "XDG_CACHE_HOME": str(tmp_path)}
    variables |= {"TOXIPROXY_URL": closed, "https_proxy": closed, "no_proxy": HOST}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    async with demo() as running:
        await running.says(r"(?s)TOXIPROXY_BIN.*built-in relay.*chaos doctor.*:\d+/proxies.*Ctrl-C")
        # Another cluster may be on the default port, or in DYNAMO_NODES.
        assert not re.findall(r"  dynamo (?!demo|.*--node).*", running.output)
        assert "n1 cut off" in await run_command("demo split n1")
        await run_command("put carts ann milk --node n1", status=1)
        assert await running.ends(signal.SIGKILL) == -signal.SIGKILL
    await until_none_is_left(tmp_path)
