"""A local cluster whose nodes are assigned to three machines, and its load balancers."""

import asyncio
import os
import tempfile
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from dynamo.local.cluster_directory import node_number_of
from dynamo.local.node_process import COMMAND
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.benchmarks.http_store import dynamo_cluster
from tests.support.http_proxies import proxy_process, with_shipped_timeouts
from tests.support.processes import free_base_port

MACHINES = 3

_SETTINGS = Settings(
    cluster=ClusterConfig(quorum_unit="machine"),
    node=NodeConfig(node_id="n1", data_dir=Path("data")),
)


def _assign_machine(config):
    return replace(config, machine=f"m{(node_number_of(config.node_id) - 1) % MACHINES}")


@contextmanager
def machine_cluster(processes, keys):
    """Yield a loaded `DynamoStore`. Its node `i`, counted from 0, is on machine `i % MACHINES`."""
    nodes = MACHINES * processes
    port = free_base_port(nodes)
    with (
        tempfile.TemporaryDirectory() as home,
        dynamo_cluster(
            Path(home), port, COMMAND, nodes, shared=_SETTINGS, adjust=_assign_machine
        ) as store,
    ):
        store.load(keys)
        yield store


@contextmanager
def load_balancer(name, store, nodes, *, stats_socket=None):
    """Run HAProxy in front of these nodes, at a high priority in place of cores of its own."""
    urls = {f"n{node + 1}": f"http://127.0.0.1:{store.ports[node]}" for node in nodes}

    def edit(text):
        if stats_socket:
            text = text.replace("global\n", f"global\n    stats socket {stats_socket}\n")
        return with_shipped_timeouts(text)

    stack = AsyncExitStack()
    with tempfile.TemporaryDirectory() as home, asyncio.Runner() as runner:
        process = proxy_process(name, Path(home), urls, edit)
        balancer = runner.run(stack.enter_async_context(process))
        try:
            os.setpriority(os.PRIO_PROCESS, balancer.pid, -10)
            yield balancer
        finally:
            runner.run(stack.aclose())
