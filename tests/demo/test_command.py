"""`dynamo demo` as a process, with its verbs typed in the same directory."""

import os
import re
import signal

import pytest

from tests.cluster.harness import dynamo, free_base_port
from tests.demo.processes import processes_of, until_none_is_left

pytestmark = [pytest.mark.chaos, pytest.mark.linux]


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def demo(*options):
    return dynamo("demo", "--nodes", 3, "--base-port", free_base_port(4) + 1, *options)


async def typed(line, status=0):
    async with dynamo(*line.split()) as command:
        ended, errors = await command.ends(), await command.errors()
    assert ended == status, errors
    return command.said + errors


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
async def test_no_process_outlives_the_demo(tmp_path_factory, number):
    elsewhere = tmp_path_factory.mktemp("elsewhere")
    async with demo("--data-dir", elsewhere) as running:
        await running.says("Ctrl-C", within_s=240)
        if number is signal.SIGINT:
            assert "2.5 s behind" in await typed("demo clock n2 -2.5")
        await typed("demo pause n2")
        await typed("demo cut n1 n3")
        await typed("put carts ann milk -w 1 --node n3")
        assert len(processes_of(elsewhere)) > 4
        assert await running.ends(number) == (0 if number is signal.SIGINT else -number)
    await until_none_is_left(elsewhere)
    assert "no demo runs" in await typed("demo heal", status=1)


async def test_once_toxiproxy_has_died_the_verbs_say_so_and_the_demo_stops_cleanly(tmp_path):
    async with demo() as running:
        await running.says("Ctrl-C", within_s=240)
        pid = next(pid for pid, line in processes_of(tmp_path).items() if b"-proxy-metrics" in line)
        os.killpg(os.getpgid(pid), signal.SIGKILL)
        for verb in ("show", "kill n1"):
            assert "Toxiproxy" in await typed(f"demo {verb}", status=1)
        assert await running.ends(signal.SIGINT) == 0
        assert await running.errors() == ""


async def test_without_toxiproxy_it_serves_and_says_which_verbs_are_missing(monkeypatch):
    monkeypatch.setenv("TOXIPROXY_BIN", "nowhere")
    async with demo() as running:
        await running.says(r"(?s)split, cut and delay are missing.*TOXIPROXY_BIN.*Ctrl-C")
        # Another cluster may be on the default port, or in DYNAMO_NODES.
        assert not re.findall(r"  dynamo (?!demo|.*--node).*", running.said)
        assert "TOXIPROXY_BIN" in await typed("demo split n1", status=1)
        await typed("demo kill n2")
        assert "cut off" not in await typed("demo show")
