"""The exact output of `dynamo bucket-type` on a cluster of real processes."""

import json

import aiohttp
import pytest

from dynamo.commands.printing import ExitStatus
from dynamo.local.cluster import LocalCluster
from tests.support.processes import dynamo, eventually

pytestmark = pytest.mark.cluster


async def run_command(node: str, *arguments: str, status: int = 0) -> str:
    """What a command says, errors too."""
    command, *others = arguments
    async with dynamo("bucket-type", command, "--node", node, *others) as asked:
        assert await asked.ends() == status, asked.output + await asked.errors()
        return asked.output + await asked.errors()


@pytest.mark.costly(
    "simulation/buckets/test_bucket_types.py",
    "test_down_node_blocks_activation_until_restarted_or_removed",
)
async def test_bucket_type_lifecycle_waits_for_down_nodes(
    cluster: LocalCluster,
) -> None:
    n1, n2, n3 = cluster.urls
    assert "carts created" in await run_command(n1, "create", "carts", '{"props":{"n_val":2}}')
    listed = await run_command(n2, "list")
    assert listed.splitlines() == ["default (active)", "carts (not active)"]
    assert (await run_command(n2, "status", "carts")).splitlines()[:3] == [
        "carts has been created and may be activated",
        "",
        "active: false",
    ]
    async with aiohttp.ClientSession() as session:
        key = f"{n3}/types/carts/buckets/b/keys/k"
        plain = {"Content-Type": "text/plain"}
        assert (await session.put(key, data=b"1", headers=plain)).status == 404
        assert await run_command(n3, "activate", "carts") == "carts has been activated\n"
        assert await run_command(n1, "activate", "carts") == "carts is already active\n"
        assert (await session.put(key, data=b"1", headers=plain)).status == 204
        refused = await run_command(n1, "create", "carts", status=1)
        assert (
            refused == "Error: bucket type carts is already active; update it, or remove it first\n"
        )
        assert await run_command(n2, "update", "carts", '{"r":1}') == "carts updated\n"
        assert "claimant: Cannot" in await run_command(
            n2, "update", "carts", '{"claimant":"x"}', status=1
        )

        async def shows_through() -> bool:
            answer = await session.get(f"{n1}/types/carts/buckets/b/props")
            props = json.loads(await answer.read())["props"]
            return (props["n_val"], props["r"], props["claimant"]) == (2, 1, "n1")

        await eventually(shows_through, within_s=10, what="the update is known to n1")

    last = list(cluster.nodes.values())[2]
    await last.kill()
    await run_command(n1, "create", "logs")
    status = await run_command(n1, "status", "logs", status=ExitStatus.UNSETTLED)
    assert (
        "logs has been created, but cannot be activated until it has propagated to n3 (" in status
    )
    refused = await run_command(n1, "activate", "logs", status=1)
    assert refused.startswith(
        "Error: logs cannot be activated yet because some nodes have not confirmed it. n3: "
    )
    assert "Start these nodes, or remove any that are permanently lost" in refused
    await last.start()
    await last.wait_until_ready()

    async def is_ready() -> bool:
        async with dynamo("bucket-type", "status", "--node", n1, "logs") as asked:
            ended = await asked.ends()
            return ended == 0 and "logs has been created and may be activated\n" in asked.output

    await eventually(is_ready, within_s=20, what="n3 is back and knows the type")
    assert await run_command(n1, "activate", "logs") == "logs has been activated\n"
