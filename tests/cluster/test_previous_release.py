"""A rolling upgrade from the previous release, on five nodes so that writes are forwarded."""

import asyncio
import subprocess
from functools import partial

import pytest

from dynamo.client.client import Client
from tests.cluster.witnesses import Witnesses
from tests.support.processes import eventually, free_base_port
from tests.support.releases import BAD_LOG, NEW, RELEASES, Node, built, upgrade

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

*_, PREVIOUS = RELEASES.values()
NODES = 5


@pytest.fixture
def old(tmp_path_factory):
    command = built(PREVIOUS, tmp_path_factory.mktemp("release"))
    # Compile the server once, rather than in five nodes concurrently.
    subprocess.run([command[0], "-I", "-c", "import dynamo.serve"], check=True)
    return command


@pytest.fixture
async def nodes(tmp_path):
    base_port = free_base_port(2 * NODES)
    made = [Node(tmp_path, base_port, number, NODES) for number in range(NODES)]
    yield made
    await asyncio.gather(*(node.stop() for node in made))


async def count_forwarded_writes(node):
    async with Client([node.url]) as client:
        return (await client.stats())["coord_redirs_total"]


async def writes_to_all_primaries(node):
    """Whether `node` can write keys from all over the ring, and forwards some of them."""
    if not await node.reaches_all():
        return False
    before = await count_forwarded_writes(node)
    results = await asyncio.gather(*(node.reaches_all(f"k{number}") for number in range(20)))
    return all(results) and await count_forwarded_writes(node) > before


async def wait_until_all_forward(nodes):
    for node in nodes:
        what = f"{node.name} forwards writes and reaches all primaries"
        await eventually(partial(writes_to_all_primaries, node), within_s=90, what=what)


async def test_requests_succeed_and_writes_survive_during_upgrade_and_rollback(old, nodes):
    urls, clients = [node.url for node in nodes], Witnesses("rolling", keys=200)

    async def restart(node, program):
        await node.stop()
        await clients.go_on(50)
        await node.start(program)
        await wait_until_all_forward(nodes)
        await clients.go_on(100)

    await asyncio.gather(*(node.start(old) for node in nodes))
    await wait_until_all_forward(nodes)
    await clients.write_all(urls)
    async with clients.asking(urls, direct=False):
        for node in nodes:
            await restart(node, NEW)
        await restart(nodes[0], old)
        status, errors = await upgrade(nodes[1])
        assert status == 1
        assert f"n1 runs version {PREVIOUS.version}" in errors
        await restart(nodes[0], NEW)
        assert await upgrade(nodes[1]) == (0, "")
        await wait_until_all_forward(nodes)
    await clients.read_all(urls)
    assert (clients.failures, clients.wrong) == ([], [])
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]
