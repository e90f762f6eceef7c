"""What ten open consoles cost each node: `python -m tests.benchmarks.console`.

Five nodes hold 2,000 keys. Their CPU time is taken without consoles, with ten tabs of Chromium on
n1, and with two on each node. Of the ten, six show Overview, two Ring and two Traffic.
"""

import asyncio
import tempfile
from pathlib import Path

import click

from dynamo.bench.cpu import cpu_s
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.console.browser import Tab, chromium
from tests.support.processes import free_base_port

VIEWS = ["overview"] * 6 + ["ring", "traffic"] * 2


async def cpu_percent(cluster, seconds):
    before = {node.pid: cpu_s([node.pid]) for node in cluster.nodes.values()}
    await asyncio.sleep(seconds)
    return [100 * (cpu_s([pid]) - used_s) / seconds for pid, used_s in before.items()]


def show(what, percents):
    click.echo(f"{what:30}" + "".join(f"{percent:7.2f} %" for percent in percents))


async def measure(directory, base_port, seconds):
    async with LocalCluster(directory, nodes=5, base_port=base_port) as cluster:
        async with Client(cluster.urls) as client:
            for batch in range(100):
                puts = (client.bucket("b").put(f"{batch}-{i}", b"x" * 100) for i in range(20))
                await asyncio.gather(*puts)
        await asyncio.sleep(10)  # what follows these writes would make the consoles look cheaper
        idle = await cpu_percent(cluster, seconds)
        show("no console, n1 to n5", idle)
        for what, urls in (("ten on n1", cluster.urls[:1] * 10), ("two each", cluster.urls * 2)):
            async with chromium() as browser:
                context = await browser.new_context()
                for url, view in zip(urls, VIEWS, strict=True):
                    await Tab(await context.new_page(), url).open(view)
                busy = await cpu_percent(cluster, seconds)
            show(f"added by {what}", [b - i for b, i in zip(busy, idle, strict=True)])


@click.command(help=__doc__)
@click.option("--seconds", default=120, help="Of each measurement; the rarest poll is every 60 s.")
@click.option("--base-port", type=int)
def main(seconds, base_port):
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(Path(directory) / "data", base_port or free_base_port(5), seconds))


if __name__ == "__main__":
    main()
