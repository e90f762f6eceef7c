"""Checks the manual's sizing method: offers its predicted rate to three machines with one down.

    python -m tests.benchmarks.sizing [--processes 1 2] [--loads 30 50]

Each node has a CPU quota, which represents one core. The predicted peak is the peak per core of
three nodes, multiplied by the cores of the two remaining machines, and by the scaling efficiency if
a machine has several. Each load is a percentage of that prediction.

One machine is frozen under the load, which takes longer to detect than a crash. HAProxy routes by
key to all three, so the results include the requests that it sends to the frozen machine.

Requires HAProxy, root on Linux, and an otherwise idle machine.
"""

import argparse
import gc
import os
import signal
from bisect import bisect
from contextlib import contextmanager
from functools import partial
from statistics import median

from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import tell
from tests.benchmarks.http_store import HttpStore
from tests.benchmarks.machine_cluster import MACHINES, load_balancer, machine_cluster
from tests.benchmarks.node_loss import WARM_UP_S, peak_rate
from tests.benchmarks.saturation import CLIENTS
from tests.benchmarks.socket_load import Clients
from tests.benchmarks.tail_latency import describe, uniform_mix

KEYS = 2_000
PEAK_S = 3.0
ONSET_S = 10.0
SLA_S = 0.3


@contextmanager
def limited_cluster(processes, cores_per_node):
    with machine_cluster(processes, KEYS) as store, cpu_quotas(store.pids, cores_per_node):
        yield store


def report(phase, outcome):
    latencies_s = outcome.latencies_s
    failed = len(outcome.failures)
    timely = bisect(latencies_s, SLA_S) / (len(latencies_s) + failed)
    tell(f"  {phase}: {failed} failed, {timely:.2%} within {SLA_S} s; ms: {describe(latencies_s)}")


def signal_first_machine(store, number):
    for pid in store.pids[::MACHINES]:
        os.kill(pid, number)


def offer_during_failure(store, rate, requests, duration_s):
    with (
        load_balancer("haproxy-by-key", store, store.nodes) as balancer,
        Clients(HttpStore([balancer.port]), CLIENTS, [0]) as clients,
    ):
        run = partial(clients.run, requests, rate=rate)
        run(duration_s=WARM_UP_S)
        try:
            freeze = 0.5, partial(signal_first_machine, store, signal.SIGSTOP)
            report("onset", run(duration_s=ONSET_S, events=[freeze]))
            report("outage", run(duration_s=duration_s))
        finally:
            signal_first_machine(store, signal.SIGCONT)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--processes", type=int, nargs="+", default=[1, 2], help="per machine")
    parser.add_argument("--loads", type=float, nargs="+", default=[30, 50])
    parser.add_argument("--efficiency", type=float, default=0.8, help="of routing by key")
    parser.add_argument("--cores-per-node", type=float, default=0.25)
    parser.add_argument("--duration-s", type=float, default=10.0)
    options = parser.parse_args()
    gc.disable()
    requests = uniform_mix(KEYS)
    with limited_cluster(1, options.cores_per_node) as store:
        peak = median(peak_rate(store, store.nodes, requests, PEAK_S) for _ in range(3))
    per_core = peak / MACHINES
    tell(f"peak: {peak:,.0f} requests/s, or {per_core:,.0f} per core")
    for processes in options.processes:
        efficiency = options.efficiency if processes > 1 else 1
        predicted_peak = per_core * (MACHINES - 1) * processes * efficiency
        for percent in options.loads:
            rate = predicted_peak * percent / 100
            tell(f"{processes} per machine, {percent:g}% of the prediction: {rate:,.0f} requests/s")
            with limited_cluster(processes, options.cores_per_node) as store:
                offer_during_failure(store, rate, requests, options.duration_s)


if __name__ == "__main__":
    main()
