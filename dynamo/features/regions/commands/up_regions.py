"""`dynamo up --regions`: starts local clusters, links them, and reports nodes that die."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import click
from rich.console import Console

from dynamo.commands.up import REFRESH_S
from dynamo.features.regions.commands.region_options import validate_region_names
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import ProcessState
from dynamo.local.regions import (
    NODES_DEFAULT,
    NODES_MAX,
    DelayProxy,
    first_node_of,
    run_local_regions,
)
from dynamo.process.signals import make_stop_signal_event, run_unless_stopped
from dynamo.shell import shell_command


def up_regions(
    data_dir: Path,
    regions: str,
    nodes: int | None,
    base_port: int,
    cluster: Callable[..., LocalCluster],
    delay_ms: int,
    console: Console,
) -> int:
    """Check the options of `dynamo up --regions`, and run it. Returns the exit status."""
    names = validate_region_names(None, None, regions)
    if (nodes or 0) > NODES_MAX:
        raise click.UsageError(f"a local region can have at most {NODES_MAX} nodes")
    cluster = partial(cluster, nodes=nodes or NODES_DEFAULT)
    return asyncio.run(_run(data_dir, names, base_port, cluster, delay_ms / 1000, console))


async def _run(
    data_dir: Path,
    names: Sequence[str],
    base_port: int,
    cluster: Callable[..., LocalCluster],
    delay_s: float,
    console: Console,
) -> int:
    """Start the regions, and report nodes that die. Stops and returns like `run_up`."""
    stopping = make_stop_signal_event()
    regions = dict[str, LocalCluster]()
    console.print(f"starting regions {', '.join(names)} in {data_dir}")
    async with AsyncExitStack() as running:

        async def start() -> None:
            starting = run_local_regions(data_dir, names, base_port, cluster, DelayProxy(delay_s))
            regions.update(await running.enter_async_context(starting))

        if not await run_unless_stopped(stopping, start()):
            return 0
        _print_first_steps(regions, console)
        alive = [(name, node) for name, region in regions.items() for node in region.nodes.values()]
        while alive and await run_unless_stopped(stopping, asyncio.sleep(REFRESH_S)):
            for name, node in [
                named_node for named_node in alive if named_node[1].state is ProcessState.DIED
            ]:
                alive.remove((name, node))
                console.print(
                    f"{node.node_id} in region {name} died; last log line: {node.last_log_line()}"
                )
                restart = shell_command("dynamo", "serve", "--config", node.settings_path)
                console.print(f"  restart it with: {restart}")
        console.print("stopping all nodes" if alive else "no nodes are running")
    console.print(f"all nodes stopped; the data remains in {data_dir}")
    return 0 if alive else 1


def _print_first_steps(regions: Mapping[str, LocalCluster], console: Console) -> None:
    for name, cluster in regions.items():
        ports = (node.config.redis_port for node in cluster.nodes.values())
        redis = ", ".join(str(port) for port in ports if port) or "none"
        console.print(f"{name}: HTTP on {', '.join(cluster.urls)}; Redis on port {redis}")
    nodes = list(map(first_node_of, regions.values()))
    configs = [shell_command("--config", node.settings_path) for node in nodes]
    console.print(
        "\nThe regions are linked. In another terminal, replicate a bucket and write to it:"
    )
    for config in configs:
        console.print(f"  dynamo region share --bucket b --among {','.join(regions)} {config}")
    console.print(f"  dynamo put b k hello {configs[0]}")
    console.print(f"  dynamo region wait {[*regions][-1]} {configs[0]}")
    console.print(f"  dynamo get b k {configs[-1]}")
    console.print("\nPress Ctrl-C to stop all nodes.")
