"""Checks that HAProxy marks no healthy node as down at 80% of the peak throughput.

    python -m tests.benchmarks.health_checks [--processes 4] [--duration-s 30]

For each sample, it measures the peak with the CPU quotas of `tests.benchmarks.cores`, and then
sends requests at a fixed rate. It exits with 1 if a node is marked as down or a request fails.

Requires HAProxy, root on Linux, and an otherwise idle machine.
"""

import argparse
import csv
import socket
import sys
import tempfile
from pathlib import Path

from tests.benchmarks.cores import BALANCERS, WARM_UP_S
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import tell
from tests.benchmarks.http_store import HttpStore
from tests.benchmarks.machine_cluster import MACHINES, load_balancer, machine_cluster
from tests.benchmarks.scaling import CLIENTS_PER_NODE, KEYS_PER_NODE
from tests.benchmarks.socket_load import REPLY_S_MAX, Clients
from tests.benchmarks.tail_latency import uniform_mix

LOAD_SHARE = 0.8
PEAK_S = 5.0


def sum_over_servers(stats_socket, counter):
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(REPLY_S_MAX)
        link.connect(str(stats_socket))
        link.sendall(b"show stat\n")
        with link.makefile() as table:
            checked = [row for row in csv.DictReader(table) if row["check_status"]]
    assert checked, "HAProxy checks no server"
    return sum(int(row[counter]) for row in checked)


def stays_healthy(routing, store, requests, duration_s):
    with tempfile.TemporaryDirectory() as home:
        stats = Path(home) / "stats"
        with (
            load_balancer(BALANCERS[routing], store, store.nodes, stats_socket=stats) as balancer,
            Clients(HttpStore([balancer.port]), CLIENTS_PER_NODE * len(store.pids), [0]) as clients,
        ):
            clients.run(requests, duration_s=WARM_UP_S)
            peak = clients.run(requests, duration_s=PEAK_S)
            peak_rate = len(peak.latencies_s) / peak.duration_s
            downs_at_peak = sum_over_servers(stats, "chkdown")
            misses_at_peak = sum_over_servers(stats, "chkfail")
            steady = clients.run(requests, duration_s=duration_s, rate=LOAD_SHARE * peak_rate)
            downs = sum_over_servers(stats, "chkdown") - downs_at_peak
            misses = sum_over_servers(stats, "chkfail") - misses_at_peak
    tell(routing)
    tell(f"  peak: {describe(peak, misses_at_peak, downs_at_peak)}")
    tell(f"  {LOAD_SHARE:.0%} of the peak: {describe(steady, misses, downs)}")
    return downs == 0 and not steady.failures


def describe(outcome, misses, downs):
    return (
        f"{len(outcome.latencies_s) / outcome.duration_s:.0f} requests/s;"
        f" {len(outcome.failures)} failed; {misses} failed checks; {downs} servers marked as down"
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--processes", type=int, choices=range(1, 5), default=4, help="per machine")
    parser.add_argument("--cores", type=float, default=1.32, help="the sum of the nodes' quotas")
    parser.add_argument("--duration-s", type=float, default=30.0)
    options = parser.parse_args()
    nodes = MACHINES * options.processes
    keys = KEYS_PER_NODE * nodes
    with (
        machine_cluster(options.processes, keys) as store,
        cpu_quotas(store.pids, options.cores / nodes),
    ):
        results = [
            stays_healthy(routing, store, uniform_mix(keys), options.duration_s)
            for routing in BALANCERS
        ]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
