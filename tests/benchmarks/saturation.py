"""Measures the event loop lag and the saturation warning at fractions of the peak throughput.

    python -m tests.benchmarks.saturation [--nodes 3] [--cores 0]

The peak is measured as in `node_loss.py`. Each load is then offered at a fixed rate for one window
of the signal, and latency counts from when a request was due. The row of the burst includes the
light load that follows it. Lag is shown for the median node and the worst one, and CPU usage is
relative to a node's quota, or to one core without quotas.

Takes about four minutes. Requires root on Linux for the quotas, and an otherwise idle machine.
"""

import argparse
import gc
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, nullcontext
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

import msgspec

from dynamo.api.saturation import WINDOW_S
from dynamo.core.reports.verdict import Health
from dynamo.local.node_process import COMMAND
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import percentile, tell
from tests.benchmarks.node_loss import peak_rate
from tests.benchmarks.socket_load import Clients
from tests.benchmarks.store_loads import living_cpu_s
from tests.benchmarks.tail_latency import loaded_cluster, uniform_mix

CLIENTS = 900  # select() supports only 1,024 file descriptors
PEAK_S = 10.0
POLL_S = 3.0

LOADS = {
    "25%": [(0.25, WINDOW_S)],
    "burst": [(1.5, 4), (0.25, 10)],
    "50%": [(0.5, WINDOW_S)],
    "75%": [(0.75, WINDOW_S)],
    "90%": [(0.9, WINDOW_S)],
    "100%": [(1.0, WINDOW_S)],
}
"""The phases of each load, as a fraction of the peak and a duration in seconds."""

ROW = "{:>6}{:>12}{:>9}{:>11}{:>6}{:>9}{:>8}{:>9}"


def read_health(store):
    with closing(HTTPConnection("localhost")) as link:
        link.sock = store.connect(0)
        link.request("GET", "/admin/health")
        return msgspec.json.decode(link.getresponse().read(), type=Health)


def measure_load(store, requests, phases, peak, cores_per_node):
    """Offer a load while polling the health status, and return the cells of its row."""

    def offer():
        with Clients(store, CLIENTS, store.nodes) as clients:
            return [
                clients.run(requests, rate=fraction * peak, duration_s=duration_s)
                for fraction, duration_s in phases
            ]

    began_s, cpu_s, reports = time.monotonic(), living_cpu_s(store), []
    with ThreadPoolExecutor(1) as thread:
        load = thread.submit(offer)
        while not load.done():
            wait([load], POLL_S)
            reports.append(read_health(store))
    took_s, cpu_s = time.monotonic() - began_s, living_cpu_s(store) - cpu_s
    latencies_s = sorted(one for outcome in load.result() for one in outcome.latencies_s)
    lags_ms = [one.vitals.event_loop_lag_ms for one in reports[-1].nodes if one.vitals]
    findings = [one.sentence for health in reports for one in health.verdict.also]
    return (
        f"{len(latencies_s) / took_s:,.0f}",
        f"{median(lags_ms):.1f}",
        f"{max(lags_ms):.1f}",
        f"{cpu_s / took_s / len(store.nodes) / cores_per_node:.0%}",
        f"{1e3 * percentile(latencies_s, 99):,.0f}",
        sum(len(outcome.failures) for outcome in load.result()),
        "yes" if any(one.startswith("node-saturated") for one in findings) else "no",
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument(
        "--cores", type=float, default=1.2, help="the sum of the nodes' quotas; 0 for no quotas"
    )
    parser.add_argument("--keys", type=int, default=10_000)
    options = parser.parse_args()
    gc.disable()
    requests, quota = uniform_mix(options.keys), options.cores / options.nodes
    with (
        tempfile.TemporaryDirectory() as scratch,
        loaded_cluster(COMMAND, Path(scratch), options) as store,
        cpu_quotas(store.pids, quota) if quota else nullcontext(),
    ):
        peak = peak_rate(store, store.nodes, requests, PEAK_S)
        tell(
            ROW.format(
                "load", "requests/s", "lag, ms", "worst, ms", "CPU", "p99, ms", "errors", "warning"
            )
        )
        for name, phases in LOADS.items():
            tell(ROW.format(name, *measure_load(store, requests, phases, peak, quota or 1)))


if __name__ == "__main__":
    main()
