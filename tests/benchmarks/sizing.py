"""Checks the manual's sizing method: predicts a rate for five nodes with one down, and offers it.

    python -m tests.benchmarks.sizing [--loads 30 50 70]

The predicted peak is the peak per node of three nodes, multiplied by the four remaining nodes and
by the scaling efficiency. Each load is a percentage of that prediction. One node is frozen under
the load, which takes longer to detect than a crash. Clients connect only to the other four.

Requires root on Linux for the CPU quotas, and an otherwise idle machine.
"""

import argparse
import gc
import os
import signal
import tempfile
from bisect import bisect
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

from dynamo.local.node_process import COMMAND
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import tell
from tests.benchmarks.node_loss import WARM_UP_S, peak_rate
from tests.benchmarks.saturation import CLIENTS
from tests.benchmarks.socket_load import Clients
from tests.benchmarks.tail_latency import describe, loaded_cluster, uniform_mix

KEYS = 5_000
PEAK_S = 5.0
ONSET_S = 10.0
SLA_S = 0.3


@contextmanager
def limited_cluster(nodes, cores_per_node):
    with (
        tempfile.TemporaryDirectory() as home,
        loaded_cluster(COMMAND, Path(home), argparse.Namespace(nodes=nodes, keys=KEYS)) as store,
        cpu_quotas(store.pids, cores_per_node),
    ):
        yield store


def report(phase, outcome):
    latencies_s, failed = outcome.latencies_s, len(outcome.failures)
    timely = bisect(latencies_s, SLA_S) / (len(latencies_s) + failed)
    tell(f"  {phase}: {failed} failed, {timely:.2%} within {SLA_S} s; ms: {describe(latencies_s)}")


def offer_during_failure(rate, requests, options):
    with (
        limited_cluster(5, options.cores_per_node) as store,
        Clients(store, CLIENTS, store.nodes[1:]) as clients,
    ):
        run = partial(clients.run, requests, rate=rate)
        signal_node = partial(os.kill, store.pids[0])
        run(duration_s=WARM_UP_S)
        try:
            freeze = 0.5, partial(signal_node, signal.SIGSTOP)
            report("onset", run(duration_s=ONSET_S, events=[freeze]))
            report("outage", run(duration_s=options.duration_s))
        finally:
            signal_node(signal.SIGCONT)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--loads", type=float, nargs="+", default=[30, 50, 70])
    parser.add_argument("--efficiency", type=float, default=0.47, help="from the scaling curve")
    parser.add_argument("--cores-per-node", type=float, default=0.3)
    parser.add_argument("--duration-s", type=float, default=30.0)
    options = parser.parse_args()
    gc.disable()
    requests = uniform_mix(KEYS)
    with limited_cluster(3, options.cores_per_node) as store:
        per_node = median(peak_rate(store, store.nodes, requests, PEAK_S) for _ in range(3)) / 3
    for percent in options.loads:
        rate = per_node * 4 * options.efficiency * percent / 100
        tell(f"{percent:g}% of the predicted peak: {rate:,.0f} requests/s")
        offer_during_failure(rate, requests, options)


if __name__ == "__main__":
    main()
