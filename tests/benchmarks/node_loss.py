"""Measures how much of its peak throughput a cluster keeps while one node is down.

    python -m tests.benchmarks.node_loss [--nodes 5] [--command 'OLD_DYNAMO']

Each node has a CPU quota. Otherwise, a dead node would donate its CPU time to the others, which
separate machines cannot do. A healthy cluster and a degraded one take turns. Half of the requests
are reads, and keys are uniform. Requires root on Linux, and an otherwise idle machine.
"""

import argparse
import gc
import os
import shlex
import signal
import tempfile
from pathlib import Path
from statistics import median

from dynamo.local.node_process import COMMAND
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import tell
from tests.benchmarks.socket_load import Clients
from tests.benchmarks.tail_latency import loaded_cluster, uniform_mix

CLIENTS_PER_NODE = 60
WARM_UP_S = 2.0


def peak_rate(store, nodes, requests, duration_s):
    with Clients(store, CLIENTS_PER_NODE * len(nodes), nodes) as clients:
        clients.run(requests, duration_s=WARM_UP_S)
        outcome = clients.run(requests, duration_s=duration_s)
    rate = len(outcome.latencies_s) / outcome.duration_s
    tell(f"{len(nodes)} nodes up: {rate:,.0f} requests/s, {len(outcome.failures)} failed")
    return rate


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--cores", type=float, default=1.5, help="the sum of the nodes' quotas")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--duration-s", type=float, default=6.0)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--command", type=shlex.split, default=COMMAND, help="the build to run")
    options = parser.parse_args()
    gc.disable()
    requests, shares = uniform_mix(options.keys), []
    with (
        tempfile.TemporaryDirectory() as healthy_dir,
        tempfile.TemporaryDirectory() as degraded_dir,
        loaded_cluster(options.command, Path(healthy_dir), options) as healthy,
        loaded_cluster(options.command, Path(degraded_dir), options) as degraded,
        cpu_quotas([*healthy.pids, *degraded.pids[1:]], options.cores / options.nodes),
    ):
        os.kill(degraded.pids[0], signal.SIGKILL)
        for _ in range(options.pairs):
            full = peak_rate(healthy, healthy.nodes, requests, options.duration_s)
            kept = peak_rate(degraded, degraded.nodes[1:], requests, options.duration_s)
            shares.append(kept / full)
    tell(f"throughput kept: {median(shares):.0%}; CPU time kept: {1 - 1 / options.nodes:.0%}")


if __name__ == "__main__":
    main()
