"""Responses to valid and invalid generated requests conform to the OpenAPI document.

`--thorough` makes a long run of it from a fresh seed, `--seed` replays one.
"""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from dynamo import Client
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import NodeProcess
from dynamo.settings.toml_files import load_shared
from tests.conformance.unharmed import require_unharmed
from tests.search import SEARCH, sized
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port

HERE = Path(__file__).parent
ROOT = HERE.parents[1]

EXAMPLES = sized(2, thorough=100)
"""For each operation."""

RUN_S_MAX = sized(240, thorough=1200)

PHASES = sized("examples,fuzzing,stateful", thorough="examples,coverage,fuzzing,stateful")
"""Coverage sends every boundary of every parameter: about ten thousand requests."""

USUAL = {200, 201, 204, 300, 400, 404, 406, 412}

DATA, REPORTS = "--exclude-tag=Operators", "--include-tag=Operators"

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(2 * RUN_S_MAX)]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """Three nodes that serve, with the bucket types and keys that the hooks name."""
    made = ForkedCluster(
        tmp_path / "data",
        nodes=3,
        base_port=free_base_port(3),
        shared=load_shared(HERE / "schemathesis-types.toml"),
    )
    async with made:
        async with Client([node.url for node in made.nodes.values()]) as client:
            prepared = client.bucket("prepared", bucket_type="multi")
            for key, text in (("one", b"1"), ("two", b"1"), ("two", b"2")):
                await prepared.put(key, text, w=3)
        yield made


async def _run(node: NodeProcess, directory: Path, which: str):
    """One run of schemathesis against a node; returns the requests with their answers."""
    har = directory / "answers.har"
    options = [
        *("--seed", str(SEARCH.seed), "--phases", PHASES, "--max-examples", str(EXAMPLES), which),
        *("--report", "har", "--report-har-path", str(har), "--no-color"),
        f"{node.url}/openapi.json",
    ]
    config = HERE / "schemathesis.toml"
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "schemathesis.cli", "--config-file", str(config), "run", *options),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path[1:]])},
        cwd=directory,
    )
    try:
        async with asyncio.timeout(RUN_S_MAX):
            output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0, (
        f"{output.decode(errors='replace')}\n"
        f"to replay: pytest tests/conformance/test_schemathesis.py --seed {SEARCH.seed}"
        f"{sized('', thorough=' --thorough')}"
    )
    return json.loads(har.read_text())["log"]["entries"]


def _has_receipt(headers: list[dict[str, str]]) -> bool:
    return any(header["name"].lower() == "x-dynamo-replicas" for header in headers)


async def _try_data(node: NodeProcess, directory: Path) -> set[int]:
    """The statuses in the prepared bucket. Reports have their own run, as they are slow."""
    prepared, drawn = [], []
    for entry in await _run(node, directory, DATA):
        (prepared if "/prepared/" in entry["request"]["url"] else drawn).append(entry["response"])
    assert any(_has_receipt(answer["headers"]) for answer in prepared)
    assert {200, 204, 400, 404, *sized([], thorough=[405])} <= {one["status"] for one in drawn}
    return {answer["status"] for answer in prepared}


async def test_healthy_cluster_conforms_to_schema(cluster: LocalCluster, tmp_path: Path) -> None:
    first, *others = cluster.nodes.values()
    assert await _try_data(first, tmp_path) >= USUAL
    assert await _run(first, tmp_path, REPORTS)
    await require_unharmed(first, *others)


@pytest.mark.costly("conformance/test_schemathesis.py", "test_healthy_cluster_conforms_to_schema")
async def test_cluster_with_dead_node_conforms_to_schema(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    first, second, third = cluster.nodes.values()
    await third.kill()
    assert await _try_data(first, tmp_path) >= {*USUAL, 503}
    assert await _run(first, tmp_path, REPORTS)
    await require_unharmed(first, second)
