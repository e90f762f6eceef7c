"""Regions of real nodes: the commands and the certificates."""

import re
import shlex
import signal

import pytest

from dynamo.local.regions import PORTS_APART
from tests.cluster.regions import run
from tests.support.processes import dynamo, free_base_port

pytestmark = pytest.mark.cluster


async def test_commands_printed_for_two_secure_regions_work(tmp_path):
    base_port = free_base_port(2 * PORTS_APART)
    options = "--nodes", 1, "--base-port", base_port, "--data-dir", tmp_path, "--secure"
    async with dynamo("up", "--regions", "eu,us", "--delay-ms", 40, *options) as up:
        await up.says("Ctrl-C to stop")
        for line in re.findall(r"^  dynamo (.*)", up.output, re.MULTILINE):
            status, output = await run(*shlex.split(line))
            assert status == 0, output
        assert output.strip() == "hello"
        assert await up.ends(signal.SIGTERM) == 0
