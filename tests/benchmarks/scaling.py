"""Measures how close larger clusters come to linear scaling.

    python -m tests.benchmarks.scaling [--nodes 6 12 24]

One machine cannot give each node a core. The benchmark therefore compares one cluster with the
same number of nodes in separate clusters of three, and loads the two groups in turn.
Efficiency is the small clusters' CPU time per request divided by the large cluster's. Half of the
requests are reads. Linux only, on an otherwise idle machine.

`simulated_scaling.py` extends the curve to sizes that one machine cannot run.
"""

import argparse
import gc
import json
import tempfile
from collections import defaultdict
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

from dynamo.local.node_process import COMMAND
from tests.benchmarks.figures import tell
from tests.benchmarks.http_store import HttpStore, dynamo_cluster
from tests.benchmarks.socket_load import Clients
from tests.benchmarks.store_loads import living_cpu_s
from tests.benchmarks.tail_latency import uniform_mix
from tests.support.processes import free_base_port

CLIENTS_PER_NODE = 32
KEYS_PER_NODE = 300
WARM_UP_S = 1.0


class RoutedClients(Clients):
    """Clients that ask each node only for the keys that are assigned to its port."""

    def __init__(self, keys_by_port):
        self._keys = [*keys_by_port.values()]
        nodes = range(len(keys_by_port))
        super().__init__(HttpStore([*keys_by_port]), CLIENTS_PER_NODE * len(nodes), nodes)

    def _send(self, request, due_s, failures):
        keys = self._keys[self._nodes[self._idle[0]]]
        super()._send(request._replace(key=keys[request.key % len(keys)]), due_s, failures)


def keys_by_first_primary(base_port, keys):
    found = defaultdict(list)
    with closing(HTTPConnection("127.0.0.1", base_port, timeout=30)) as link:
        for key in keys:
            link.request("GET", f"/buckets/b/keys/k{key}/preflist")
            name = json.load(link.getresponse())["preflist"][0]["node"]
            found[base_port + int(name.removeprefix("n")) - 1].append(key)
    return found


class ClusterGroup:
    """Clusters of one size, which run until `stack` is closed."""

    def __init__(self, stack, clusters, nodes):
        self._stores, self.routings, keys = [], defaultdict(dict), range(KEYS_PER_NODE * nodes)
        for _ in range(clusters):
            home, port = stack.enter_context(tempfile.TemporaryDirectory()), free_base_port(nodes)
            store = stack.enter_context(dynamo_cluster(Path(home), port, COMMAND, nodes))
            store.load(len(keys))
            self._stores.append(store)
            self.routings["any node"] |= dict.fromkeys(range(port, port + nodes), keys)
            self.routings["primary"] |= keys_by_first_primary(port, keys)

    def cpu_us_per_request(self, routing, requests, duration_s):
        with RoutedClients(self.routings[routing]) as clients:
            clients.run(requests, duration_s=WARM_UP_S)
            before_s = sum(map(living_cpu_s, self._stores))
            outcome = clients.run(requests, duration_s=duration_s)
            used_s = sum(map(living_cpu_s, self._stores)) - before_s
        if outcome.failures:
            tell(f"{len(outcome.failures)} requests failed")
        return round(1e6 * used_s / len(outcome.latencies_s))


def measure_efficiency(nodes, options):
    requests = uniform_mix(2**30)
    with ExitStack() as stack:
        groups = ClusterGroup(stack, nodes // 3, 3), ClusterGroup(stack, 1, nodes)
        for routing in groups[0].routings:
            pairs = [
                [one.cpu_us_per_request(routing, requests, options.duration_s) for one in groups]
                for _ in range(options.pairs)
            ]
            efficiency = median(small / large for small, large in pairs)
            tell(f"{nodes} nodes, {routing}: {efficiency:.0%}; µs per request: {pairs}")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    # select() supports only 1,024 file descriptors, which limits the number of clients.
    parser.add_argument(
        "--nodes", type=int, nargs="+", choices=range(6, 25, 3), default=[6, 12, 24]
    )
    parser.add_argument("--duration-s", type=float, default=4.0)
    parser.add_argument("--pairs", type=int, default=3)
    options = parser.parse_args()
    gc.disable()
    for nodes in options.nodes:
        measure_efficiency(nodes, options)


if __name__ == "__main__":
    main()
