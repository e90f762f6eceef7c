"""Measures what a long cut costs once it heals: how soon all replicas are equal, and what requests
take meanwhile against before.

    python -m tests.benchmarks.heal [--cut-s 30] [--rate 1500]

Five nodes on this machine, cut 2|3 while clients of all nodes write and read at a fixed rate; then
the cut is healed under the same load. Prints a line per phase, the seconds from the heal until no
hint was left and until the replicas of every partition were equal. No test: a machine that is busy
otherwise makes the figures worthless.
"""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from chaos.clusters.proxies.choice import make_relay_server
from chaos.clusters.proxies.mesh import NodePorts, ProxyMesh
from chaos.faults.links import CutKind, cut, split
from dynamo.client.client import Client
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.local.cluster import RPC_PORT_OFFSET, LocalCluster
from tests.benchmarks.figures import bench, tell
from tests.support.processes import free_base_port

QUIET_S = 20.0
HEALING_S = 20.0
CONVERGED_S_MAX = 300.0


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--cut-s", type=float, default=30.0)
    parser.add_argument("--rate", type=float, default=1500.0)
    options = parser.parse_args()
    base_port = free_base_port(5)
    ports = [
        NodePorts(NodeId(f"n{i + 1}"), base_port + RPC_PORT_OFFSET + i, base_port + i)
        for i in range(5)
    ]
    with tempfile.TemporaryDirectory() as directory:
        async with (
            make_relay_server(Path(directory)) as relay,
            ProxyMesh(relay.api, ports, clock_s=time.monotonic) as mesh,
            LocalCluster(
                Path(directory) / "data",
                nodes=5,
                base_port=base_port,
                adjust=lambda node: replace(node, peer_addresses=mesh.peer_addresses(node.node_id)),
            ) as cluster,
        ):
            await _bench(cluster, options.rate, 5.0, preload=True)
            _say("quiet", await _bench(cluster, options.rate, QUIET_S))
            halves = split([["n1", "n2"], ["n3", "n4", "n5"]])
            await mesh.apply("halves", cut(halves, CutKind.REFUSE, mesh.links))
            _say("cut", await _bench(cluster, options.rate, options.cut_s))
            tell(f"hints held at the heal: {await _sum(cluster, 'hints_held')}")
            await mesh.reset()
            healed_s = time.monotonic()
            async with asyncio.TaskGroup() as group:
                load = group.create_task(_bench(cluster, options.rate, HEALING_S))
                emptied = group.create_task(_until_no_hints(cluster, healed_s))
            tell(f"no hint left after {emptied.result():.1f} s")
            _say("healing", load.result())
            tell(f"all replicas equal after {await _until_equal(cluster, healed_s):.1f} s")
            for figure in ("hints_delivered", "exchange_keys_pushed", "exchange_keys_pulled"):
                tell(f"{figure}: {await _sum(cluster, f'{figure}_total')}")


async def _bench(
    cluster: LocalCluster, rate: float, duration_s: float, *, preload: bool = False
) -> Mapping[str, object]:
    flag = "--preload" if preload else "--no-preload"
    return await bench(
        cluster.urls, flag, rate=rate, timeout_s=5, duration_s=duration_s, warmup_s=0
    )


def _say(phase: str, result: Mapping[str, object]) -> None:
    tell(f"{phase}: {json.dumps(result)}")


async def _sum(cluster: LocalCluster, figure: str) -> int:
    """One figure of `/stats`, over all nodes."""
    total = 0
    for url in cluster.urls:
        async with Client([url]) as client:
            value = (await client.stats())[figure]
            assert isinstance(value, int)
            total += value
    return total


async def _until_no_hints(cluster: LocalCluster, since_s: float) -> float:
    # Looked at once a second, and not in `/stats`, whose percentiles cost more than the hints.
    while await _held_hints(cluster):
        assert time.monotonic() - since_s < CONVERGED_S_MAX, "hints are left"
        await asyncio.sleep(1)
    return time.monotonic() - since_s


async def _held_hints(cluster: LocalCluster) -> int:
    held = 0
    for url in cluster.urls:
        async with Client([url]) as client:
            rows = (await client.hints())["hints"]
        assert isinstance(rows, list)
        held += len(rows)
    return held


async def _until_equal(cluster: LocalCluster, since_s: float) -> float:
    async with Client(cluster.urls, timeout_s=30) as client:
        while True:
            assert time.monotonic() - since_s < CONVERGED_S_MAX, "replicas differ"
            try:
                if (await client.divergence(keys_max=1))["equal"]:
                    return time.monotonic() - since_s
            except DynamoError:
                pass
            await asyncio.sleep(0.2)


if __name__ == "__main__":
    asyncio.run(main())
