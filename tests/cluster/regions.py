"""Two regions of real nodes on this machine, eu and us."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

from chaos.clusters.local.ports import free_ports
from dynamo.local.cluster import LocalCluster
from dynamo.local.regions import PORTS_APART, admin_client_of, run_local_regions
from tests.support.processes import dynamo, free_base_port

AMONG = ("eu", "us")


@asynccontextmanager
async def two_regions(directory, distance, **options):
    """The clusters by name, each of three nodes with Redis ports."""

    def cluster(path, *, base_port, adjust):
        def with_redis(config):
            return replace(adjust(config), redis_port=free_ports(1)[0])

        return LocalCluster(path, nodes=3, base_port=base_port, adjust=with_redis, **options)

    base_port = free_base_port(2 * PORTS_APART)
    async with run_local_regions(directory, AMONG, base_port, cluster, distance) as regions:
        yield regions


async def share(regions, *what, within_s=60, **how):
    """Share something in both, and wait until us is filled."""
    for cluster in regions.values():
        async with admin_client_of(cluster) as client:
            await client.regions.share(*what, among=AMONG, **how)
    async with asyncio.timeout(within_s), admin_client_of(regions["us"]) as client:
        while any(one.stage != "serving" for one in (await client.regions.status()).shares):  # noqa: ASYNC110
            await asyncio.sleep(0.2)


async def status_of(cluster):
    """How the other region stands."""
    async with admin_client_of(cluster) as client:
        return (await client.regions.status()).regions[0]


async def sync_barrier(regions):
    """Wait until each has all that the other has acknowledged."""
    for name, other in (AMONG, AMONG[::-1]):
        async with admin_client_of(regions[name]) as client:
            await client.regions.wait(other, 120)


async def run(*arguments):
    async with dynamo(*arguments) as command:
        return await command.ends(), command.output + await command.errors()
