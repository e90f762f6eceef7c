"""Starts real nodes and loads them with `dynamo.bench`.

Unlike the lab's other clusters, these have the store's default settings and no proxies, which would
add their own latency.
"""

import shutil
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from math import ceil
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar, cast

from chaos.clusters.local.ports import free_base_port
from chaos.errors import ClusterError
from chaos.experiments.paper.samples import SAMPLES_MIN, Sample
from chaos.experiments.runner.real_run import ProgressListener
from dynamo.bench.plan import BenchPlan, NodeAddress
from dynamo.bench.run import BenchEnvironment, run_benchmark
from dynamo.bench.tally import BenchResults
from dynamo.local.cluster import Adjust, LocalCluster
from dynamo.local.cluster_directory import DATA
from dynamo.local.node_process import NodeProcess
from dynamo.system.processes import raise_open_file_limit

TIMEOUT_S: Final = 30.0
VALUE_BYTES: Final = 1024

_OPEN_LOOP_CONNECTIONS: Final = 240
_CLOSED_LOOP_CONNECTIONS: Final = 30
_SAMPLE_S_MIN: Final = 2.5
_SAMPLE_S_MAX: Final = 13.0

_CUTOFF_S: Final = 0.02
"""Requests that are due this close to the end may stay unsent, merely because a timer was late."""

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Testbed:
    """The environment of one section's measurements. `directory` receives the nodes' files."""

    directory: Path
    rng: Random
    is_short: bool
    progress: ProgressListener

    def size(self, full: _T, *, short: _T) -> _T:
        """Choose a parameter according to the length of the run."""
        return short if self.is_short else full

    @property
    def rounds(self) -> int:
        """How many times each variant is measured."""
        return self.size(5, short=1)

    def alternate(self, variants: Sequence[str]) -> Iterator[str]:
        """Yield the variants once per round. Every other round is reversed, to cancel out drift."""
        for number in range(self.rounds):
            for variant in reversed(variants) if number % 2 else variants:
                self.progress.print_line(f"round {number + 1} of {self.rounds}: {variant}")
                yield variant

    def sample_duration_s(self, rate_hz: float) -> float:
        """The time per round that gives both reads and writes enough samples for a p99.9."""
        needed_s = 2.3 * SAMPLES_MIN["p99.9"] / self.rounds / rate_hz
        return self.size(min(max(needed_s, _SAMPLE_S_MIN), _SAMPLE_S_MAX), short=0.3)

    @asynccontextmanager
    async def start_cluster(
        self, nodes: int, name: str = "nodes", adjust: Adjust = lambda config: config
    ) -> AsyncIterator[LocalCluster]:
        """Run a cluster during the block, and then delete its data. Its logs are kept."""
        self.progress.print_line(f"starting {nodes} nodes")
        raise_open_file_limit(4 * _OPEN_LOOP_CONNECTIONS)
        self.directory.mkdir(exist_ok=True)
        directory = self.directory / name
        cluster = LocalCluster(
            directory, nodes=nodes, base_port=free_base_port(nodes), adjust=adjust
        )
        try:
            async with cluster:
                yield cluster
                _require_pids(cluster)
        finally:
            for node in cluster.nodes.values():
                shutil.rmtree(node.log_path.parent / DATA, ignore_errors=True)

    async def measure_peak_hz(self, cluster: LocalCluster) -> float:
        """Write the keys, warm the nodes up, and measure their throughput in a closed loop."""
        self.progress.print_line("measuring the peak throughput")
        duration_s = self.size(3.0, short=0.4)
        sample = await self.apply_load(cluster, None, duration_s, preload=True)
        # A machine that stalls here still gets a valid, if very low, request rate.
        return max(sample.count(), _CLOSED_LOOP_CONNECTIONS) / duration_s

    async def apply_load(
        self,
        cluster: LocalCluster,
        rate_hz: float | None,
        duration_s: float,
        names: list[bytes] | None = None,
        **changes: Any,  # noqa: ANN401
    ) -> Sample:
        """Send requests at a fixed rate, or in a closed loop if it is None.

        `names` replaces the default keys, and `changes` overrides fields of the `BenchPlan`.
        """
        plan = BenchPlan(
            nodes=tuple(map(NodeAddress.parse, cluster.urls)),
            bucket_type="default",
            bucket="paper",
            connections=_OPEN_LOOP_CONNECTIONS if rate_hz else _CLOSED_LOOP_CONNECTIONS,
            rate=rate_hz,
            read_fraction=0.5,
            keys=len(names) if names else self.size(2000, short=200),
            value_bytes=VALUE_BYTES,
            contexts=False,
            n_val=None,
            quorums=(),
            duration_s=duration_s,
            warmup_s=self.size(0.5, short=0.1),
            timeout_s=TIMEOUT_S,
            deadline_s=None,
            preload=False,
            seed=self.rng.getrandbits(32),
        )
        results: list[BenchResults] = []
        environment = BenchEnvironment(
            now_s=time.monotonic,
            own_cpu_s=time.process_time,
            progress=lambda *_: None,
            on_results=results.append,
        )
        summary = await run_benchmark(
            replace(plan, **changes), environment, _require_pids(cluster), names
        )
        latencies_us = {
            str(kind): _round_latencies(tally.latency_counts())
            for kind, tally in results[0].tallies_by_request_kind()
        }
        unsent = max(summary.never_sent - ceil(_CUTOFF_S * (rate_hz or 0)), 0)
        return Sample(latencies_us, summary.failed + unsent)


async def read_stats(node: NodeProcess) -> dict[str, float]:
    """Fetch a node's `/stats`. This delays requests, so call it only between samples."""
    async with node.client(TIMEOUT_S) as client:
        return cast("dict[str, float]", await client.stats())


async def read_metric(cluster: LocalCluster, name: str) -> list[float]:
    """Fetch one metric from every node."""
    return [(await read_stats(node))[name] for node in cluster.nodes.values()]


def _require_pids(cluster: LocalCluster) -> tuple[int, ...]:
    pids = []
    for node in cluster.nodes.values():
        if node.pid is None:
            raise ClusterError(f"{node.node_id} exited unexpectedly; see {node.log_path}")
        pids.append(node.pid)
    return tuple(pids)


def _round_latencies(counts: dict[int, int]) -> dict[int, int]:
    """Round to three significant digits, to keep the saved histograms small."""
    rounded = Counter[int]()
    for latency_us, count in sorted(counts.items()):
        rounded[round(latency_us, 3 - len(str(latency_us)))] += count
    return dict(rounded)
