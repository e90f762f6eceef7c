"""Measures how a busy cluster serves requests in the first five seconds of a fault.

    python -m tests.benchmarks.partition_onset [SCENARIO ...] [--load 0.5] [--command 'OLD_DYNAMO']

Five real nodes with CPU quotas reach each other through the built-in relay. The scenarios run one
after the other on the same cluster, each once the previous one's hints have been delivered:

    partition   the relay holds back all bytes between n1,n2 and n3,n4,n5
    siblings    the same, in a bucket with siblings, which are created by writes without a context
    frozen      n1 and n2 are paused, and the other nodes receive all requests
    returning   the partition begins every five seconds and lasts half as long; three such periods

Requests are sent on a fixed schedule, on as many connections as that takes, and are not retried.
Half of them are reads, and keys are uniform. The percentiles cover the successful requests that
were due during the fault, from their scheduled time. A read that finds nothing succeeds, because
stand-ins lack the key. "Completed" counts the successful responses that arrived in the same period,
which is the figure to compare in an overload, such as `partition --load 2`.

To give two releases the same request rate, pass the peak that the first run prints to the second
one with `--peak`. Requires root on Linux, and an otherwise idle machine.
"""

import argparse
import asyncio
import gc
import json
import math
import resource
import shlex
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

import uvloop

from chaos.clusters.proxies.choice import make_relay_server
from chaos.clusters.proxies.mesh import NodePorts, ProxyMesh
from chaos.faults.links import CutKind, LinkEffect, cut, split
from dynamo.bench.schedule import PlannedRequest
from dynamo.local.cluster import RPC_PORT_OFFSET, LocalCluster
from dynamo.local.node_process import COMMAND
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.benchmarks.availability import ConnectionPool
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import percentile, tell
from tests.benchmarks.socket_load import value_of
from tests.benchmarks.tail_latency import uniform_mix
from tests.support.processes import eventually, free_base_port

MINORITY, MAJORITY = ("n1", "n2"), ("n3", "n4", "n5")
NODES = MINORITY + MAJORITY
SUCCESSES = (200, 204, 300, 404)
PEAK_CLIENTS = 300
PEAK_S = 5.0
WARM_UP_S = 2.0
PERIOD_S = 5.0
RECOVERY_S_MAX = 120.0
POLL_S = 0.5  # more frequent requests for statistics would slow the delivery of hints


class Scenario(NamedTuple):
    bucket_type: str = "default"
    freezes_nodes: bool = False
    periods: int = 1
    fault_s: float = PERIOD_S


SCENARIOS = {
    "partition": Scenario(),
    "siblings": Scenario(bucket_type="siblings"),
    "frozen": Scenario(freezes_nodes=True),
    "returning": Scenario(periods=3, fault_s=PERIOD_S / 2),
}


class Sample(NamedTuple):
    due_s: float
    ended_s: float
    status: int


class RelayedCluster(NamedTuple):
    cluster: LocalCluster
    mesh: ProxyMesh
    ports: dict[str, int]

    async def set_fault(self, scenario, *, is_active):
        if not scenario.freezes_nodes:
            partition = cut(split([MINORITY, MAJORITY]), CutKind.STALL, self.mesh.links)
            await self.mesh.apply("partition", partition if is_active else LinkEffect())
            return
        for name in MINORITY:
            if is_active:
                self.cluster.nodes[name].pause()
            else:
                self.cluster.nodes[name].resume()

    async def wait_until_recovered(self):
        async def has_no_hints():
            await asyncio.sleep(POLL_S)
            replies = [await pool.request(node, "GET", "/stats") for node in NODES]
            return all(
                status == 200 and not json.loads(body)["hints_held"] for status, body in replies
            )

        await self.cluster.wait_until_connected(RECOVERY_S_MAX)
        with closing(ConnectionPool(self.ports)) as pool:
            await eventually(has_no_hints, within_s=RECOVERY_S_MAX, what="hints are delivered")


@asynccontextmanager
async def relayed_cluster(directory, command, **options):
    """Run the relay and the nodes, with `LocalCluster`'s options."""
    base_port = free_base_port(len(NODES))
    ports = {node: base_port + offset for offset, node in enumerate(NODES)}
    node_ports = [NodePorts(node, port + RPC_PORT_OFFSET, port) for node, port in ports.items()]
    shared = Settings(
        cluster=ClusterConfig(bucket_types={"siblings": {"allow_mult": True}}),
        node=NodeConfig(node_id="n1", data_dir=directory),
    )
    async with (
        make_relay_server(directory) as relay,
        ProxyMesh(relay.api, node_ports, clock_s=time.monotonic) as mesh,
        LocalCluster(
            directory / "cluster",
            nodes=len(NODES),
            base_port=base_port,
            shared=shared,
            adjust=lambda node: replace(node, peer_addresses=mesh.peer_addresses(node.node_id)),
            command=command,
            **options,
        ) as cluster,
    ):
        yield RelayedCluster(cluster, mesh, ports)


async def send(pool, node, bucket_type, request):
    """Return the status of the response, or 0 if there was none."""
    path = f"/types/{bucket_type}/buckets/b/keys/k{request.key}"
    if request.is_write:
        status, _ = await pool.request(node, "PUT", path, value_of(request.key).decode())
    else:
        status, _ = await pool.request(node, "GET", path)
    return status


async def saturate(ports, bucket_type, requests, duration_s=math.inf):
    """Send requests as fast as they are answered. Returns the successful ones per second."""
    began_s, statuses = time.monotonic(), []

    async def run_client(node):
        for request in requests:
            statuses.append(await send(pool, node, bucket_type, request))
            if time.monotonic() - began_s > duration_s:
                return

    with closing(ConnectionPool(ports)) as pool:
        await asyncio.gather(*map(run_client, NODES * (PEAK_CLIENTS // len(NODES))))
    return sum(status in SUCCESSES for status in statuses) / (time.monotonic() - began_s)


async def run_scenario(relayed, scenario, requests, rate):
    """Return the samples of all requests, with times that count from the start of the fault."""
    nodes = cycle(MAJORITY if scenario.freezes_nodes else NODES)
    onset_s, samples = time.monotonic() + WARM_UP_S, []

    async def sleep_until(at_s):
        if (left_s := onset_s + at_s - time.monotonic()) > 0:
            await asyncio.sleep(left_s)

    async def take_sample(due_s):
        status = await send(pool, next(nodes), scenario.bucket_type, next(requests))
        samples.append(Sample(due_s, time.monotonic() - onset_s, status))

    async def inject_faults():
        for period in range(scenario.periods):
            await sleep_until(period * PERIOD_S)
            await relayed.set_fault(scenario, is_active=True)
            if scenario.fault_s < PERIOD_S:
                await sleep_until(period * PERIOD_S + scenario.fault_s)
                await relayed.set_fault(scenario, is_active=False)

    # A lasting fault ends only after the last response, so that healing rescues no request.
    async with AsyncExitStack() as stack:
        stack.push_async_callback(relayed.set_fault, scenario, is_active=False)
        pool = stack.enter_context(closing(ConnectionPool(relayed.ports)))
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        tasks.create_task(inject_faults())
        for number in range(round(rate * (WARM_UP_S + scenario.periods * PERIOD_S))):
            due_s = number / rate - WARM_UP_S
            await sleep_until(due_s)
            tasks.create_task(take_sample(due_s))
    return samples


def report(name, samples, duration_s):
    due = [sample for sample in samples if sample.due_s >= 0]
    failures = Counter(sample.status for sample in due if sample.status not in SUCCESSES)
    latencies_s = [sample.ended_s - sample.due_s for sample in due if sample.status in SUCCESSES]
    p50_ms, p99_ms = (1e3 * percentile(latencies_s or [math.nan], rank) for rank in (50, 99))
    completed = sum(
        sample.status in SUCCESSES and 0 <= sample.ended_s < duration_s for sample in samples
    )
    tell(
        f"{name:10}{len(due):6} requests, {failures.total() / len(due):6.2%} failed,"
        f" p50 {p50_ms:4.0f} ms, p99 {p99_ms:4.0f} ms, {completed / duration_s:4.0f} completed/s;"
        f" failures by status: {dict(failures)}"
    )


async def measure(directory, options):
    requests = uniform_mix(options.keys)
    async with relayed_cluster(directory, options.command) as relayed:
        for bucket_type in sorted({"default", *(SCENARIOS[n].bucket_type for n in options.names)}):
            writes = (PlannedRequest(True, key) for key in range(options.keys))
            await saturate(relayed.ports, bucket_type, writes)
        with cpu_quotas([node.pid for node in relayed.cluster.nodes.values()], options.cores):
            # This also warms the nodes up, so it runs even if the peak is given.
            peak = await saturate(relayed.ports, "default", requests, PEAK_S)
            rate = options.load * (options.peak or round(peak))
            tell(f"peak: {peak:.0f} requests/s; sending {rate:.0f} requests/s")
            for name in options.names:
                scenario = SCENARIOS[name]
                await relayed.wait_until_recovered()
                gc.collect()
                samples = await run_scenario(relayed, scenario, requests, rate)
                report(name, samples, scenario.periods * PERIOD_S)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="SCENARIO", default=[*SCENARIOS])
    parser.add_argument("--load", type=float, default=0.5, help="the share of the peak to send")
    parser.add_argument("--peak", type=float, help="requests/s, instead of the measured peak")
    parser.add_argument("--cores", type=float, default=0.25, help="each node's quota")
    parser.add_argument("--keys", type=int, default=5000)
    parser.add_argument("--command", type=shlex.split, default=COMMAND, help="the build to run")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in SCENARIOS]:
        parser.error(f"unknown scenario {unknown[0]!r}; choose from {', '.join(SCENARIOS)}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    gc.disable()
    with tempfile.TemporaryDirectory() as directory:
        uvloop.run(measure(Path(directory), options))


if __name__ == "__main__":
    main()
