"""The manual's example generates a working client from a node's OpenAPI document."""

import asyncio
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.http_client import serving
from tests.support.routes import ROUTES
from tests.unit.http.nodes import running

MANUAL = Path(__file__).parents[2] / "docs/http/openapi.md"

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


async def run(directory, *command):
    process = await asyncio.to_thread(
        subprocess.run, command, cwd=directory, capture_output=True, text=True, timeout=280
    )
    assert process.returncode == 0, process.stdout + process.stderr
    return process


async def test_generated_client_has_every_operation_and_runs_the_example(tmp_path):
    assert shutil.which("openapi-python-client"), "run: pipx install openapi-python-client"
    (tmp_path / "config.yaml").write_text("post_hooks: []")  # formatting only costs time
    async with running() as node, serving(node) as server:
        manual = MANUAL.read_text().replace(":8098", f":{server.port}")
        blocks = dict(re.findall(r"^```(\w+)\n(.*?)^```$", manual, re.M | re.S))
        generator = await run(tmp_path, *blocks["sh"].split(), "--config", "config.yaml")
        example = await run(tmp_path, sys.executable, "-c", blocks["python"])
    assert example.stdout == blocks["text"]
    log = generator.stdout + generator.stderr
    assert not re.findall(r"Unable to parse.*|Cannot parse.*", log)
    modules = [*tmp_path.glob("store_client/api/*/[!_]*.py")]
    assert len(modules) == sum(len(route.methods) for route in ROUTES)
