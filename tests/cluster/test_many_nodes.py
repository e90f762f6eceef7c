"""Many real nodes rest, lose five and take five more under a light load, and no read is wrong.

    pytest tests/cluster/test_many_nodes.py --thorough -s --nodes 100

Each node needs about 100 MB of memory. With `-s` it prints what each step takes. Fifty nodes at
rest fill a core, so on a machine with few cores they get slower heartbeats and gossip.
"""

import asyncio
import os
import time
from dataclasses import replace
from functools import partial

import pytest

from dynamo.bench.cpu import cpu_s, rss_bytes
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.cluster.witnesses import CLIENTS, Witnesses
from tests.search import sized
from tests.support.processes import eventually, free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(1800)]

REPLACED = 5
REST_S = 10.0
MOVE_S_MAX = 600.0

REQUESTS_PER_S_MAX = 55
"""Of a node at rest, for up to 128 nodes."""

HEARTBEATS_PER_S_MAX = 32

NODES_PER_CORE_MAX = 25
CROWDED_SLOWDOWN = 6


def slowed(factor, config):
    return replace(
        config,
        heartbeat_interval_s=factor * config.heartbeat_interval_s,
        gossip_interval_s=factor * config.gossip_interval_s,
    )


async def requests_to_peers(node):
    async with Client([node.url]) as client:
        return (await client.stats())["requests_to_peers_total"]


async def rest(cluster):
    """Returns the requests a second of a node that does not steer."""
    pids, node = [one.pid for one in cluster.nodes.values()], cluster.nodes["n9"]
    await asyncio.sleep(REST_S)  # for the first comparisons of clocks and lineages
    began_s, sent, used_s = time.monotonic(), await requests_to_peers(node), cpu_s(pids)
    await asyncio.sleep(REST_S)
    used_s, sent = cpu_s(pids) - used_s, await requests_to_peers(node) - sent
    took_s = time.monotonic() - began_s
    tell(
        f"at rest: {used_s / took_s:.2f} cores and {sum(map(rss_bytes, pids)) / 1e6:.0f} MB in all,"
        f" {sent / took_s:.0f} requests a second from each node"
    )
    return sent / took_s


def apart(replicas, among):
    """Nodes of which no two hold the same key, so that every key keeps its quorum without them."""
    chosen = []
    for node in among:
        if not any(node in some[:3] and {*chosen} & {*some[:3]} for some in replicas):
            chosen.append(node)
    return chosen


async def lose(cluster, client, victims):
    async def are_missed():
        return not {*victims} & {*(await client.stats())["connected_nodes"]}

    await asyncio.gather(*(cluster.nodes[name].kill() for name in victims))
    await eventually(are_missed, within_s=60, what="the losses are noticed")
    await client.commit_plan((await client.plan_changes({"dead": victims}))["plan"])
    await cluster.wait_until_settled(MOVE_S_MAX)


@pytest.mark.exclusive
async def test_large_cluster_replaces_five_nodes_under_load(tmp_path, pytestconfig):
    nodes = pytestconfig.option.nodes or sized(30, thorough=100)
    began_s = time.monotonic()
    assert nodes >= 2 * REPLACED, "--nodes is too small"
    is_crowded = nodes > NODES_PER_CORE_MAX * os.cpu_count()
    slowdown, keys = (CROWDED_SLOWDOWN, 500) if is_crowded else (1, 2000)
    witnesses, base_port = Witnesses("b", keys=keys, pause_s=0.1), free_base_port(nodes + REPLACED)
    adjust, saved_per_s = partial(slowed, slowdown), HEARTBEATS_PER_S_MAX * (1 - 1 / slowdown)
    async with (
        LocalCluster(
            tmp_path, nodes=nodes, base_port=base_port, adjust=adjust, serves_redis=True
        ) as cluster,
        Client(cluster.urls[:1], timeout_s=60) as client,
    ):
        tell(f"{nodes} nodes serve after {time.monotonic() - began_s:.0f} s")
        assert await rest(cluster) <= REQUESTS_PER_S_MAX - saved_per_s
        await witnesses.write_all(urls := cluster.urls[:CLIENTS], in_bulk=not is_crowded)
        async with witnesses.asking(urls):
            # In a small cluster most nodes have keys in common, so they are lost in several turns.
            while left := len(cluster.nodes) - (nodes - REPLACED):
                replicas = (await client.placement())["replicas"]
                victims = apart(replicas, [*cluster.nodes][CLIENTS:])[:left]
                await lose(cluster, client, victims)
                tell(f"without {', '.join(victims)} after {time.monotonic() - began_s:.0f} s")
            added = await cluster.add_nodes(REPLACED)
            await cluster.wait_until_settled(MOVE_S_MAX)
            tell(f"with {REPLACED} more after {time.monotonic() - began_s:.0f} s")
        assert set().union(*(await client.placement())["replicas"]) == {*cluster.nodes}
        answered, failed = witnesses.answered, len(witnesses.failures)
        tell(f"{answered} requests were answered meanwhile, and {failed} failed")
        await witnesses.read_all([node.url for node in added])
    assert witnesses.wrong == []
    assert failed <= 0.01 * answered, witnesses.failures[:5]
