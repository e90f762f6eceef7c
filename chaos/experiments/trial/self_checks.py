"""Checks that all traffic of a cluster passes through the proxies, and that they can lose packets.

A cut that leaks would let every store pass. Each cluster is therefore first partitioned completely,
and no node may then receive anything from another.
"""

import asyncio
from typing import Final
from urllib.parse import urlsplit

from chaos.checkers.recordings.recording import SelfTestResult
from chaos.experiments.trial.deployments.deployment import Deployment
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind, Link, all_links
from dynamo.client.client import Client

_SILENT_S: Final = 0.3
"""Time for bytes that were in flight at the cut to arrive."""

_HEARTBEATS: Final = 3
_TRIES: Final = 3
_CONNECT_S_MAX: Final = 2.0
_HEARD: Final = "requests_from_peers_total"

_PINGS: Final = 20
_STALL_S_MIN: Final = 0.05


async def probe_for_leaks(deployment: Deployment, heartbeat_interval_s: float) -> SelfTestResult:
    """Cut all links, and test that no node hears another and that no client reaches a node.

    The links are healed afterwards. On a busy machine a node may read old bytes late, so a failed
    check is repeated. A real leak fails every time.

    Raises:
        ClusterError: the nodes did not reconnect afterwards.
    """
    cluster = deployment.cluster
    clients = sorted(all_links(cluster.nodes, cluster.clients) - all_links(cluster.nodes))
    sides = [*cluster.nodes, cluster.clients] if clients else list(cluster.nodes)
    await cluster.inject(Fault.of("split", *sides, how=CutKind.REFUSE), "leak test")
    try:
        reached = await asyncio.gather(*(_leads_somewhere(deployment, link) for link in clients))
        for _ in range(_TRIES):
            await asyncio.sleep(_SILENT_S)
            leak = await _leak(deployment, _HEARTBEATS * heartbeat_interval_s)
            if not leak:
                break
    finally:
        await cluster.heal("leak test")
    await cluster.wait_until_faults_noticed()
    past = [
        f"{link} still carried traffic"
        for link, is_open in zip(clients, reached, strict=True)
        if is_open
    ]
    if past:
        leak = f"with all links cut, {', '.join(past)}: some traffic bypasses the proxies"
    description = leak or (
        f"with all links cut, no node received a peer message for {_HEARTBEATS} heartbeats, and no"
        " client reached a node"
    )
    return SelfTestResult(name="leak test", passed=not leak, description=description)


async def count_loss_stalls(deployment: Deployment) -> int:
    """Count the pings that stall while a client's link loses half of its packets.

    A ping has stalled if it takes clearly longer than every ping without loss.
    """
    cluster = deployment.cluster
    link = Link(cluster.clients[0], cluster.nodes[0])
    url = f"{urlsplit(cluster.url(link.target)).scheme}://{deployment.address_of(link)}"
    clock_s = asyncio.get_running_loop().time
    slowest_s = 0.0
    stalls = 0
    async with Client([url], **deployment.login) as client:
        await client.ping()  # opens the connection
        for _ in range(_PINGS):
            sent_s = clock_s()
            await client.ping()
            slowest_s = max(slowest_s, clock_s() - sent_s)
        await cluster.inject(Fault.of("lose-packets", *link, percent=50), "loss test")
        try:
            for _ in range(_PINGS):
                try:
                    async with asyncio.timeout(slowest_s + _STALL_S_MIN):
                        await client.ping()
                except TimeoutError:
                    stalls += 1
        finally:
            await cluster.heal("loss test")
    return stalls


async def _leak(deployment: Deployment, during_s: float) -> str:
    """Name the nodes that received requests during this time; "" if none did."""
    nodes = list(deployment.nodes)
    before = await deployment.observer.read_stats(nodes)
    await asyncio.sleep(during_s)
    after = await deployment.observer.read_stats(nodes)
    if not before.keys() == after.keys() == set(nodes):
        return "a node did not respond while all links were cut"
    heard = {node: int(after[node][_HEARD] - before[node][_HEARD]) for node in nodes}
    listed = ", ".join(
        f"{node} received {count} requests" for node, count in heard.items() if count
    )
    return listed and f"with all links cut, {listed}: some traffic bypasses the proxies"


async def _leads_somewhere(deployment: Deployment, link: Link) -> bool:
    """Whether a client can connect."""
    try:
        async with asyncio.timeout(_CONNECT_S_MAX):
            _, writer = await asyncio.open_connection(*deployment.address_of(link))
    except (OSError, TimeoutError):
        return False
    writer.transport.abort()
    return True
