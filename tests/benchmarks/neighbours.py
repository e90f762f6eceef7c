"""Measures how a light client and a heavy client affect each other on one cluster.

    python -m tests.benchmarks.neighbours [--against OLD_DYNAMO] [SCENARIO ...]

The light client sends GETs and PUTs of 1 KiB at a fixed rate. The heavy client runs in another
process, and sends requests as fast as they are answered. Each scenario gets a new cluster whose
nodes have CPU quotas, and takes about 20 seconds. Requires root on Linux, and an idle machine.

bulk*, connections, uploads
    A light application runs beside a heavy job. None of its requests should fail.
busy*
    The heavy client is a busy application, and the light one is a once-a-second health check.
    The application should keep its throughput. In busy-distant, the round trip between nodes takes
    50 ms. In busy-frozen, a node without clients freezes as the load begins.
overload
    An overload is spread over 10,000 buckets. It should be rejected promptly, with bounded memory.
"""

import argparse
import multiprocessing
import os
import resource
import shlex
import signal
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from math import isnan, nan
from pathlib import Path
from threading import BrokenBarrierError

from dynamo.local.node_process import COMMAND
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.delayed_links import delayed_links
from tests.benchmarks.figures import memory_mb, percentile, tell
from tests.benchmarks.heavy_load import HeavyLoad, HeavyOutcome, run_heavy_load
from tests.benchmarks.http_store import DynamoStore, HttpStore, dynamo_cluster
from tests.benchmarks.machine_cluster import load_balancer
from tests.benchmarks.socket_load import Clients, Outcome
from tests.benchmarks.tail_latency import uniform_mix
from tests.support.processes import free_base_port

LIGHT_KEYS = 2000
LIGHT_BUCKET = "b"  # the bucket of `HttpStore`
CONNECT_S_MAX = 60.0
MEMORY_SAMPLE_S = 0.1


@dataclass(frozen=True)
class Scenario:
    """A cluster and its two clients.

    Attributes:
        light_rate: the light client's requests per second.
        heavy_nodes: how many nodes the heavy client connects to; None for all.
        fault: a signal that the last node receives as the load begins. No client uses that node.
    """

    heavy: HeavyLoad
    light_rate: int = 150
    nodes: int = 3
    heavy_nodes: int | None = None
    uses_haproxy: bool = False
    round_trip_s: float = 0.0
    fault: signal.Signals | None = None


BULK = HeavyLoad(connections=12, keys_per_request=1000, value_bytes=200)
BUSY = HeavyLoad(connections=300, read_fraction=0.5)
BUSY_LARGE = HeavyLoad(connections=24, read_fraction=0.5, value_bytes=2**20, keys=100)
MANY_BUCKETS = tuple(f"heavy-{number}" for number in range(10_000))

SCENARIOS = {
    "bulk": Scenario(BULK),
    "bulk-five-nodes": Scenario(replace(BULK, connections=20), nodes=5),
    "bulk-node-down": Scenario(BULK, fault=signal.SIGKILL),
    "bulk-haproxy": Scenario(BULK, uses_haproxy=True),
    "bulk-same-bucket": Scenario(replace(BULK, buckets=(LIGHT_BUCKET,))),
    "bulk-one-node": Scenario(BULK, heavy_nodes=1),
    "connections": Scenario(replace(BUSY, connections=2400)),
    "uploads": Scenario(HeavyLoad(connections=48, value_bytes=10**7, keys=100)),
    "busy-1kib": Scenario(BUSY, light_rate=1),
    "busy-1mib": Scenario(BUSY_LARGE, light_rate=1),
    "busy-distant": Scenario(BUSY, light_rate=1, round_trip_s=0.05),
    "busy-frozen": Scenario(BUSY, light_rate=1, fault=signal.SIGSTOP),
    "overload": Scenario(HeavyLoad(connections=6000, buckets=MANY_BUCKETS), light_rate=1),
}


@dataclass(frozen=True)
class Measurement:
    """The outcome of one scenario on one release."""

    light: Outcome
    heavy: HeavyOutcome
    heap_mb: float

    def figures(self) -> dict[str, float]:
        rejections_s = self.heavy.rejection_latencies_s or [nan]
        return {
            "light: requests": len(self.light.latencies_s) + len(self.light.failures),
            "light: failed": len(self.light.failures),
            "light: median, ms": self.light.percentile_ms(50),
            "light: p99, ms": self.light.percentile_ms(99),
            "heavy: successes/s": self.heavy.successes / self.heavy.duration_s,
            "heavy: failed": self.heavy.errors.total(),
            "heavy: first rejection, ms": 1000 * self.heavy.first_rejection_s,
            "heavy: rejection median, ms": 1000 * percentile(rejections_s, 50),
            "heavy: rejection p99, ms": 1000 * percentile(rejections_s, 99),
            "largest node heap, MB": self.heap_mb,
        }

    def errors(self) -> Counter[str]:
        errors = Counter(f"light: {error!r:.100}" for _, error in self.light.failures)
        for reason, count in self.heavy.errors.items():
            errors[f"heavy: {reason}"] = count
        return errors


@contextmanager
def scenario_cluster(scenario: Scenario, command: Sequence[str]) -> Iterator[DynamoStore]:
    port = free_base_port(2 * scenario.nodes)  # half of the ports are for `delayed_links`
    with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
        options = {}
        if scenario.round_trip_s:
            links = delayed_links(port, scenario.nodes, scenario.round_trip_s)
            options["adjust"] = stack.enter_context(links)
        with dynamo_cluster(Path(home), port, command, scenario.nodes, **options) as store:
            store.load(LIGHT_KEYS)
            yield store


def peak_heap_mb(pids: Sequence[int], until: Future) -> float:
    peak_mb = 0.0
    while wait([until], MEMORY_SAMPLE_S).not_done:
        peak_mb = max(peak_mb, *(memory_mb(pid)["Anon"] for pid in pids))
    return peak_mb


def measure(scenario: Scenario, command: Sequence[str], options: argparse.Namespace) -> Measurement:
    with scenario_cluster(scenario, command) as store, ExitStack() as stack:
        healthy_nodes = store.nodes[:-1] if scenario.fault else store.nodes
        pids = [store.pids[node] for node in healthy_nodes]
        ports = [store.ports[node] for node in healthy_nodes]
        if scenario.uses_haproxy:
            ports = [stack.enter_context(load_balancer("haproxy-http", store, healthy_nodes)).port]
        if options.cores:
            stack.enter_context(cpu_quotas(pids, options.cores / scenario.nodes))

        spawning = multiprocessing.get_context("spawn")
        start = stack.enter_context(spawning.Manager()).Barrier(2, timeout=CONNECT_S_MAX)
        process = stack.enter_context(ProcessPoolExecutor(1, spawning))
        heavy_ports = ports[: scenario.heavy_nodes]
        heavy = process.submit(
            run_heavy_load, scenario.heavy, heavy_ports, start, options.duration_s
        )
        heap_mb = stack.enter_context(ThreadPoolExecutor(1)).submit(peak_heap_mb, pids, heavy)

        connections = max(scenario.light_rate, len(ports))
        with Clients(HttpStore(ports), connections, range(len(ports))) as clients:
            try:
                start.wait()
            except BrokenBarrierError:
                raise SystemExit(f"the heavy client did not start: {heavy.exception()!r}") from None
            if scenario.fault:
                os.kill(store.pids[-1], scenario.fault)
            if scenario.fault == signal.SIGSTOP:
                stack.callback(os.kill, store.pids[-1], signal.SIGCONT)
            requests = uniform_mix(LIGHT_KEYS)
            light = clients.run(requests, duration_s=options.duration_s, rate=scenario.light_rate)
        return Measurement(light, heavy.result(), heap_mb.result())


def format_figure(figure: float) -> str:
    if isnan(figure):
        return "-"
    return f"{figure:,}" if isinstance(figure, int) else f"{figure:,.2f}"


def print_row(label: str, cells: Sequence[str]) -> None:
    tell(label.ljust(32) + "".join(cell.rjust(12) for cell in cells))


def print_report(name: str, current: Measurement, other: Measurement | None) -> None:
    print_row(name, ["current", "other", "ratio"] if other else [])
    for label, figure in current.figures().items():
        row = [figure]
        if other:
            other_figure = other.figures()[label]
            row += [other_figure, figure / other_figure if other_figure else nan]
        if not all(map(isnan, row)):
            print_row(f"  {label}", [format_figure(cell) for cell in row])
    for release, measurement in (("current", current), ("other", other)):
        if measurement:
            for reason, count in measurement.errors().most_common(5):
                tell(f"  {count:,} errors on the {release} release, {reason}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    parser.add_argument(
        "--against", type=shlex.split, help="the `dynamo` executable of another release"
    )
    parser.add_argument(
        "--cores", type=float, default=1.5, help="the sum of the nodes' quotas; 0 for no quotas"
    )
    parser.add_argument("--duration-s", type=float, default=12.0)
    options = parser.parse_args()
    for name in options.scenarios:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name!r}; choose from {', '.join(SCENARIOS)}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for name in options.scenarios or SCENARIOS:
        current = measure(SCENARIOS[name], COMMAND, options)
        other = measure(SCENARIOS[name], options.against, options) if options.against else None
        print_report(name, current, other)


if __name__ == "__main__":
    main()
