"""A cluster of an earlier release is upgraded node by node, and clients do not notice."""

import asyncio
from contextlib import suppress

import pytest

from dynamo.client.client import Client
from dynamo.client.errors import Refused
from dynamo.errors import DynamoError
from dynamo.version import VERSION
from tests.cluster.witnesses import Witnesses
from tests.support.processes import eventually, free_base_port
from tests.support.releases import (
    BAD_LOG,
    NEW,
    RELEASES,
    Node,
    build_release,
    upgrade,
    wait_until_connected,
)

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(900)]


@pytest.fixture(params=[RELEASES["0.1.0"], RELEASES["0.2.0"]], ids=lambda one: one.version)
def release(request):
    return request.param


@pytest.fixture
def old(release, tmp_path_factory):
    return build_release(release, tmp_path_factory.mktemp("release"))


@pytest.fixture
async def nodes(tmp_path):
    base_port = free_base_port(6)
    made = [Node(tmp_path, base_port, number) for number in range(3)]
    yield made
    await asyncio.gather(*(node.stop() for node in made))


async def test_rolling_upgrade_and_rollback_succeed_under_load(release, old, nodes):
    n1, n2, n3 = nodes
    urls, clients = [node.url for node in nodes], Witnesses("rolling", keys=200)

    async def restart(node, program):
        await node.stop()
        await clients.go_on()
        await node.start(program)
        await wait_until_connected(nodes)
        await clients.go_on()

    async def is_refused_for(reason):
        status, errors = await upgrade(n2)
        return status == 1 and reason in errors

    async def finds_both():
        with suppress(DynamoError):  # while the old values are being indexed
            return (await sessions.query_page("user_bin", "ann")).keys == ["new", "old"]

    await asyncio.gather(*(node.start(old) for node in nodes))
    await wait_until_connected(nodes)
    await clients.write_all(urls, in_bulk=False)  # 0.1.0 has no bulk requests
    async with clients.asking(urls, direct=False), Client([n2.url]) as client:
        sessions = client.bucket("sessions")
        await sessions.put("old", b"x", indexes={"user_bin": "ann"})
        assert f"restart every node with {VERSION}" in (await upgrade(n2))[1]
        for node in nodes:
            await restart(node, NEW)
        await restart(n1, old)
        assert await is_refused_for(f"n1 runs version {release.version}")
        await restart(n1, NEW)
        await n3.stop()
        assert await is_refused_for("n3 is down")
        await restart(n3, NEW)
        with pytest.raises(Refused, match=r"(needs|requires feature) level 3"):
            await sessions.query_page("user_bin", "ann")
        assert await upgrade(n2) == (0, "")
        await sessions.put("new", b"x", ttl_s=600, indexes={"user_bin": "ann"})
        await eventually(finds_both, within_s=60, what="the index has old and new values")
        await n1.stop()
        await n1.start(old)
        assert await n1.ends() == 1
        assert "format 17" in n1.log.read_text()
        await restart(n1, NEW)
    await clients.read_all(urls)
    assert (clients.failures, clients.wrong) == ([], [])
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]
