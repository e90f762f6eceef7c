"""Measures how close three machines with several cores each come to linear scaling.

    python -m tests.benchmarks.cores [--processes 4]

One cluster runs several nodes on each of three machines. The baseline is the same number of nodes
in independent clusters of three, whose clients connect to each key's first live primary.
Efficiency is the large cluster's throughput divided by the baseline's, which is measured in turn
with it and has the same nodes down. Half of the requests are reads, and keys are uniform.

Each node has the same CPU quota, which represents one core. HAProxy has none, as if it had its own
machine, and its CPU time is reported relative to that of the nodes.

Requires HAProxy, root on Linux, and an otherwise idle machine.
"""

import argparse
import gc
import json
import os
import signal
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from statistics import median
from typing import NamedTuple

from dynamo.bench.cpu import cpu_s
from tests.benchmarks.cpu_quotas import cpu_quotas
from tests.benchmarks.figures import tell
from tests.benchmarks.http_store import HttpStore
from tests.benchmarks.machine_cluster import MACHINES, load_balancer, machine_cluster
from tests.benchmarks.scaling import CLIENTS_PER_NODE, KEYS_PER_NODE
from tests.benchmarks.socket_load import REPLY_S_MAX, Clients
from tests.benchmarks.tail_latency import uniform_mix

BALANCERS = {"round robin": "haproxy-tcp", "by key": "haproxy-by-key"}
ROUTINGS = ("primary", *BALANCERS)
WARM_UP_S = 1.2
DETECTION_S = 6.0
SPARE_CONNECTIONS_MAX = 40
"""Per port. With the busy connections, they must stay below select()'s 1,024 file descriptors."""


class KeyedClients(Clients):
    """Clients that each stay with one cluster, and send every request to the port for its key.

    Clients are not tied to a node, so an overloaded node cannot shift the load to other keys.
    """

    def __init__(self, routes):
        """`routes` has an entry for each client: the port for each key of its cluster."""
        self._route_by_port = {port: route for route in routes for port in set(route)}
        self._spare = defaultdict(list)
        first_ports = [route[number % len(route)] for number, route in enumerate(routes)]
        store = HttpStore({port: port for port in self._route_by_port})
        super().__init__(store, len(routes), first_ports)

    def _send(self, request, due_s, failures):
        previous_port = self._nodes[self._idle[0]]
        route = self._route_by_port[previous_port]
        key = request.key % len(route)
        if route[key] != previous_port:
            self._release(self._idle[0])
            spare = self._spare[route[key]]
            self._idle[0] = spare.pop() if spare else self._connect(route[key])
        super()._send(request._replace(key=key), due_s, failures)

    def _release(self, link):
        spare = self._spare[self._nodes[link]]
        if len(spare) < SPARE_CONNECTIONS_MAX:
            spare.append(link)
        else:
            del self._nodes[link]
            link.close()


class Cluster:
    """Three machines and their load balancers, which run until `stack` is closed."""

    def __init__(self, stack, processes):
        keys = KEYS_PER_NODE * MACHINES * processes
        self._store = stack.enter_context(machine_cluster(processes, keys))
        self.live_pids = dict(enumerate(self._store.pids))
        with closing(HTTPConnection("127.0.0.1", self._store.ports[0], REPLY_S_MAX)) as link:
            self._primaries = [fetch_primaries(link, key) for key in range(keys)]
        # The baseline has load balancers too, so that all nodes serve the same health checks.
        self.balancers = {
            routing: stack.enter_context(load_balancer(name, self._store, self._store.nodes))
            for routing, name in BALANCERS.items()
        }

    def kill_process(self):
        """Kill one more node of the last machine."""
        node = max(node for node in self.live_pids if node % MACHINES == MACHINES - 1)
        os.kill(self.live_pids.pop(node), signal.SIGKILL)

    def client_routes(self, routing):
        if routing in self.balancers:
            route = [self.balancers[routing].port] * len(self._primaries)
        else:
            route = [self._first_live_port(primaries) for primaries in self._primaries]
        return [route] * (CLIENTS_PER_NODE * len(self.live_pids))

    def _first_live_port(self, nodes):
        return next(self._store.ports[node] for node in nodes if node in self.live_pids)


def fetch_primaries(link, key):
    link.request("GET", f"/buckets/b/keys/k{key}/preflist")
    entries = json.load(link.getresponse())["preflist"]
    return [int(entry["node"].removeprefix("n")) - 1 for entry in entries if entry["primary"]]


class Run(NamedTuple):
    rate: float
    failed: int
    nodes_cpu_s: float
    balancer_cpu_s: float


def measure(clusters, routing, requests, duration_s):
    """Load the clusters concurrently. The rate omits the warm-up and the final responses."""
    routes = [route for cluster in clusters for route in cluster.client_routes(routing)]
    nodes = [pid for cluster in clusters for pid in cluster.live_pids.values()]
    balancers = [cluster.balancers[routing].pid for cluster in clusters if routing in BALANCERS]
    answered_s = []
    with KeyedClients(routes) as clients:
        nodes_before_s = cpu_s(nodes)
        balancers_before_s = cpu_s(balancers)
        start_s = time.monotonic() + WARM_UP_S
        outcome = clients.run(
            requests,
            duration_s=WARM_UP_S + duration_s,
            on_answer=lambda _request, due_s, latency_s: answered_s.append(due_s + latency_s),
        )
    counted = [time_s for time_s in answered_s if start_s <= time_s < start_s + duration_s]
    return Run(
        rate=len(counted) / duration_s,
        failed=len(outcome.failures),
        nodes_cpu_s=cpu_s(nodes) - nodes_before_s,
        balancer_cpu_s=cpu_s(balancers) - balancers_before_s,
    )


def describe(runs):
    rates = ", ".join(f"{run.rate:.0f}" for run in runs)
    text = f"{rates} requests/s; {sum(run.failed for run in runs)} failed"
    if balancer_s := sum(run.balancer_cpu_s for run in runs):
        text += f"; HAProxy's CPU time {balancer_s / sum(run.nodes_cpu_s for run in runs):.0%}"
    return text


def compare(title, small_clusters, large_cluster, options):
    requests = uniform_mix(2**30)
    baseline = []
    runs = defaultdict(list)
    for _ in range(options.pairs):
        baseline.append(measure(small_clusters, "primary", requests, options.duration_s))
        for routing in ROUTINGS:
            runs[routing].append(measure([large_cluster], routing, requests, options.duration_s))
    tell(f"{title}\n  baseline: {describe(baseline)}")
    for routing in ROUTINGS:
        pairs = zip(baseline, runs[routing], strict=True)
        efficiency = median(large.rate / small.rate for small, large in pairs)
        tell(f"  {routing}: efficiency {efficiency:.0%}; {describe(runs[routing])}")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--processes", type=int, choices=(2, 3, 4), default=4, help="per machine")
    parser.add_argument("--cores", type=float, default=1.32, help="the sum of the nodes' quotas")
    parser.add_argument("--duration-s", type=float, default=3.5)
    parser.add_argument("--pairs", type=int, default=3)
    options = parser.parse_args()
    gc.disable()
    with ExitStack() as stack:
        large = Cluster(stack, options.processes)
        small = [Cluster(stack, 1) for _ in range(options.processes)]
        pids = [pid for cluster in (large, *small) for pid in cluster.live_pids.values()]
        stack.enter_context(cpu_quotas(pids, options.cores / len(large.live_pids)))
        compare("healthy", small, large, options)
        for title, affected in ("one process down", small[:1]), ("one machine down", small[1:]):
            for cluster in affected:
                cluster.kill_process()
                large.kill_process()
            time.sleep(DETECTION_S)
            compare(title, small, large, options)


if __name__ == "__main__":
    main()
